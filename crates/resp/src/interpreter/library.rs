//! The small library functions: `bit`, random numbers and digests.

use std::rc::Rc;

use mlua::{FromLuaMulti, Function, IntoLuaMulti, Lua, LuaString, Table, Variadic};

use super::meter::Meter;
use crate::scripts::digest;

/// C's generator is shared by the whole process, so each Lua state has its own.
struct Random(u64);

pub(super) fn metered<A: FromLuaMulti, R: IntoLuaMulti>(
    lua: &Lua,
    meter: &Rc<Meter>,
    function: impl Fn(&Lua, &Meter, A) -> mlua::Result<R> + 'static,
) -> mlua::Result<Function> {
    let meter = meter.clone();
    lua.create_function(move |lua, arguments| function(lua, &meter, arguments))
}

pub(super) fn install(lua: &Lua, host: &Table, meter: &Rc<Meter>) -> mlua::Result<()> {
    let charge =
        |_: &Lua, meter: &Meter, steps: f64| meter.charge(if steps.is_nan() { usize::MAX } else { steps as usize });
    let seed = |lua: &Lua, seed: f64| {
        lua.set_app_data(Random(seed.to_bits()));
        Ok(())
    };
    host.set("charge", metered(lua, meter, charge)?)?;
    host.set("sha1hex", lua.create_function(|_, text: LuaString| Ok(digest(&text.as_bytes())))?)?;
    host.set("random", lua.create_function(random)?)?;
    host.set("randomseed", lua.create_function(seed)?)?;
    host.set("bit", bit(lua)?)
}

/// Advances the generator with this input, and returns its new state.
pub(super) fn stir(lua: &Lua, input: i64) -> u64 {
    let state = lua.app_data_ref::<Random>().map_or(0, |random| random.0);
    let state = (state ^ (state >> 32) ^ input.cast_unsigned()).wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(1);
    lua.set_app_data(Random(state));
    state
}

fn random(lua: &Lua, bounds: (Option<f64>, Option<f64>)) -> mlua::Result<f64> {
    let fraction = (stir(lua, 0) >> 11) as f64 / (1_u64 << 53) as f64;
    let (low, high) = match bounds {
        (None, _) => return Ok(fraction),
        (Some(high), None) => (1.0, high.trunc()),
        (Some(low), Some(high)) => (low.trunc(), high.trunc()),
    };
    if low > high {
        return Err(mlua::Error::runtime("bad argument to 'random' (interval is empty)"));
    }
    Ok(low + (fraction * (high - low + 1.0)).floor())
}

fn bit(lua: &Lua) -> mlua::Result<Table> {
    type Operator = fn(i32, i32) -> i32;
    const OPERATORS: [(&str, Operator); 9] = [
        ("tobit", |left, _| left),
        ("band", |left, right| left & right),
        ("bor", |left, right| left | right),
        ("bxor", |left, right| left ^ right),
        ("lshift", |left, right| left << (right & 31)),
        ("rshift", |left, right| (left.cast_unsigned() >> (right & 31)).cast_signed()),
        ("arshift", |left, right| left >> (right & 31)),
        ("rol", |left, right| left.rotate_left(right.cast_unsigned())),
        ("ror", |left, right| left.rotate_right(right.cast_unsigned())),
    ];
    fn bits(number: f64) -> i32 {
        number.round_ties_even() as i64 as i32
    }
    let table = lua.create_table()?;
    for (name, operator) in OPERATORS {
        let fold = move |_: &Lua, (first, rest): (f64, Variadic<f64>)| {
            Ok(rest.into_iter().map(bits).fold(bits(first), operator))
        };
        table.set(name, lua.create_function(fold)?)?;
    }
    let to_hex = |_: &Lua, (number, digits): (f64, Option<i32>)| {
        let digits = digits.unwrap_or(8).clamp(-8, 8);
        let text = format!("{:08x}", bits(number)).split_off(8 - digits.unsigned_abs() as usize);
        Ok(if digits < 0 { text.to_uppercase() } else { text })
    };
    table.set("tohex", lua.create_function(to_hex)?)?;
    table.set("bnot", lua.create_function(|_, number| Ok(!bits(number)))?)?;
    table.set("bswap", lua.create_function(|_, number| Ok(bits(number).swap_bytes()))?)?;
    Ok(table)
}
