/*
 * Lua's user header (LUA_USER_H). It supplies the function that interns strings.
 *
 * Lua 5.1 hashes at most 32 bytes of a string. Jobs of one kind differ only in a few, so they collide, and a script that
 * reads many takes quadratic time. This hash covers every byte.
 */

#ifdef lstring_c

#include <stdint.h>

/* lua.h declares these only after the user header. */
typedef LUA_NUMBER lua_Number;
struct lua_Debug;
typedef void (*lua_Hook)(lua_State *, struct lua_Debug *);

#include "lstring.h"

/* Shorter strings have the same hash as in Redis, which gives the keys of a table the same order. */
#define LONG_STRING_BYTES 4096

static TString *newlstr(lua_State *, const char *, size_t, unsigned int);

static unsigned int hash_string(const char *text, size_t length) {
  const char *end = text + length;
  unsigned int hash = length;
  if (length >= LONG_STRING_BYTES) {
    uint64_t wide = length, word;
    for (; (size_t)(end - text) >= sizeof word; text += sizeof word) {
      memcpy(&word, text, sizeof word);
      wide = (wide ^ (wide >> 32) ^ word) * 0x9e3779b97f4a7c15;
    }
    hash = ((wide ^ (wide >> 32)) * 0x9e3779b97f4a7c15) >> 32;
  }
  while (end > text) {
    hash ^= hash * 32 + hash / 4 + (unsigned char)*--end;
  }
  return hash;
}

TString *luaS_newlstr(lua_State *state, const char *text, size_t length) {
  global_State *global = G(state);
  unsigned int hash = hash_string(text, length);
  GCObject *found = global->strt.hash[lmod(hash, global->strt.size)];
  while (found && (found->ts.tsv.hash != hash || found->ts.tsv.len != length || memcmp(getstr(&found->ts), text, length))) {
    found = found->gch.next;
  }
  if (!found) {
    return newlstr(state, text, length, hash);
  }
  /* The collector may have been about to free it. */
  if (isdead(global, found)) {
    changewhite(found);
  }
  return &found->ts;
}

/* Lua's own function follows under this name, and has no caller. */
#define luaS_newlstr luaS_newlstr_sampled

#endif
