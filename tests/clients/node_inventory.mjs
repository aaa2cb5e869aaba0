// Prints the API of the Node.js package, in the format of tests/api/compare.py. Usage: node_inventory.mjs DIRECTORY

import { createRequire } from "node:module";
import { resolve } from "node:path";

const ts = createRequire(new URL("../../clients/node/", import.meta.url))("typescript");
const root = resolve(process.argv[2]);
const { config } = ts.readConfigFile(`${root}/tsconfig.json`, ts.sys.readFile);
const { fileNames, options } = ts.parseJsonConfigFileContent(config, ts.sys, root, {}, `${root}/tsconfig.json`);
const program = ts.createProgram(fileNames, options);
const checker = program.getTypeChecker();
const facts = new Set();

const isOwn = (node) => node !== undefined && fileNames.includes(node.getSourceFile().fileName);
const isRecord = (type) => type.objectFlags & ts.ObjectFlags.Mapped && type.getProperties().length > 0;
const hasModifier = (node, flags) => (ts.getCombinedModifierFlags(node) & flags) !== 0;

function isPublic(node) {
  if (!isOwn(node) || hasModifier(node, ts.ModifierFlags.NonPublicAccessibilityModifier)) return false;
  return !node.name?.getText().startsWith("#") && !ts.getJSDocTags(node).some((tag) => tag.tagName.text === "internal");
}

function alternatives(type) {
  const members = type.isUnion() ? type.types : [type];
  return members.map((member) => checker.typeToString(member, undefined, ts.TypeFormatFlags.NoTruncation)).sort();
}

/** An input may accept more types and optional properties later. */
function addInput(path, type) {
  for (const member of type.isUnion() ? type.types : [type]) {
    const properties = member.getProperties().filter((property) => isPublic(property.declarations?.[0]));
    if (properties.length === 0 || member.isClass()) {
      facts.add(`${path} accepts ${alternatives(member)}`);
      continue;
    }
    facts.add(`closed ${path}`);
    for (const property of properties) {
      if (!(property.flags & ts.SymbolFlags.Optional)) facts.add(`${path} has required ${property.name}`);
      addInput(`${path}.${property.name}`, checker.getTypeOfSymbol(property));
    }
  }
}

function addSignature(path, signature) {
  if (!isPublic(signature.declaration)) return;
  facts.add(`${path}() -> ${alternatives(signature.getReturnType()).join(" | ")}`).add(`closed ${path}()`);
  signature.parameters.forEach((parameter, position) => {
    const node = parameter.valueDeclaration;
    addInput(`${path}(${position})`, checker.getTypeOfSymbol(parameter));
    if (node.initializer) facts.add(`${path}(${position}) = ${node.initializer.getText()}`);
    if (!checker.isOptionalParameter(node)) facts.add(`${path}() has required ${position}`);
  });
}

function addMembers(owner, type) {
  for (const member of type.getProperties().filter((one) => isRecord(type) || isPublic(one.declarations?.[0]))) {
    const [path, value] = [`${owner}.${checker.symbolToString(member)}`, checker.getTypeOfSymbol(member)];
    if (member.flags & ts.SymbolFlags.Method) value.getCallSignatures().forEach((one) => addSignature(path, one));
    else facts.add(`${path}: ${alternatives(value).join(" | ")}`);
  }
}

function addExport(exported) {
  const { name } = exported;
  const symbol = exported.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported;
  const type = checker.getDeclaredTypeOfSymbol(symbol);
  facts.add(name);
  if (symbol.flags & ts.SymbolFlags.Value && !exported.declarations.some(ts.isTypeOnlyImportOrExportDeclaration)) {
    const value = checker.getTypeOfSymbol(symbol);
    facts.add(`${name} is a value`);
    [...value.getConstructSignatures(), ...value.getCallSignatures()].forEach((one) => addSignature(name, one));
    addMembers(`static ${name}`, value);
  }
  if (name.endsWith("Error")) {
    for (let base = type; (base = base.getBaseTypes()?.[0]); ) facts.add(`${name} extends ${base.symbol.name}`);
  }
  if (symbol.flags & ts.SymbolFlags.TypeAlias && !isRecord(type)) {
    facts.add(`${name} = ${symbol.declarations[0].type.getText().replace(/\s+/g, " ")}`);
  } else if (name.endsWith("Options")) addInput(name, type);
  else addMembers(name, type);
}

const index = checker.getSymbolAtLocation(program.getSourceFile(`${root}/src/index.ts`));
checker.getExportsOfModule(index).forEach(addExport);
for (const file of fileNames) {
  for (const [, fact] of program.getSourceFile(file).text.matchAll(/const (DEFAULT_\w+ = .*);/g)) facts.add(fact);
}
console.log([...facts].sort().join("\n"));
