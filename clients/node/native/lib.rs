//! Exposes `lockgate-binding` to JavaScript. `src/native.ts` declares the types.

// The macros register nothing in a test build.
#![cfg(not(test))]
#![allow(unreachable_pub, reason = "the macros export only public methods")]

use lockgate_binding::{self as binding, Handle, Outcome, Value};
use napi::bindgen_prelude::{
    BigInt, BufferSlice, External, FromNapiValue, Function, Null, ToNapiValue, Uint8ArraySlice, Unknown,
};
use napi::threadsafe_function::ThreadsafeFunctionCallMode;
use napi::{Env, Error, JsValue, Result, ValueType};
use napi_derive::napi;

#[napi]
struct Calls(binding::Calls);

#[napi]
impl Calls {
    /// `notify` does not keep the event loop alive.
    #[napi(constructor, catch_unwind)]
    pub fn new(notify: Function<'_, (), ()>) -> Result<Self> {
        binding::assume_no_forks();
        let notify = notify.build_threadsafe_function::<()>().weak::<true>().build()?;
        Ok(Self(binding::Calls::new(move || {
            notify.call((), ThreadsafeFunctionCallMode::NonBlocking);
        })?))
    }

    #[napi(catch_unwind)]
    pub fn start<'env>(
        &mut self,
        env: &'env Env,
        id: i64,
        target: Option<&External<Handle>>,
        operation: String,
        arguments: Unknown<'_>,
    ) -> Result<Unknown<'env>> {
        let arguments = from_js(arguments, Value::MAX_DEPTH)?;
        outcome(env, self.0.start(id, target.map(|target| &**target), operation, arguments))
    }

    #[napi(catch_unwind)]
    pub fn poll<'env>(&mut self, env: &'env Env, id: i64) -> Result<Unknown<'env>> {
        outcome(env, self.0.poll(id))
    }

    #[napi(catch_unwind)]
    pub fn cancel(&mut self, id: i64) {
        self.0.cancel(id);
    }

    #[napi]
    pub fn woken(&self) -> Vec<i64> {
        self.0.woken()
    }
}

fn outcome(env: &Env, outcome: Option<Outcome>) -> Result<Unknown<'_>> {
    to_js(env, outcome.into())
}

fn from_js(value: Unknown<'_>, depth: usize) -> Result<Value> {
    Ok(match value.get_type()? {
        ValueType::Undefined | ValueType::Null => Value::Null,
        ValueType::Boolean => Value::Bool(bool::from_unknown(value)?),
        ValueType::Number => Value::Float(f64::from_unknown(value)?),
        ValueType::String => Value::Text(String::from_unknown(value)?),
        ValueType::BigInt => match BigInt::from_unknown(value)?.get_i128() {
            (number, true) => Value::Wide(number),
            _ => Value::Unsupported,
        },
        ValueType::Object if value.is_typedarray()? => {
            Uint8ArraySlice::from_unknown(value).map_or(Value::Unsupported, |bytes| Value::Bytes(bytes.to_vec().into()))
        }
        ValueType::Object if depth > 0 && value.is_array()? => {
            let items = Vec::<Unknown<'_>>::from_unknown(value)?.into_iter();
            Value::List(items.map(|item| from_js(item, depth - 1)).collect::<Result<_>>()?)
        }
        _ => Value::Unsupported,
    })
}

fn to_js(env: &Env, value: Value) -> Result<Unknown<'_>> {
    match value {
        Value::Null => Null.into_unknown(env),
        Value::Bool(value) => value.into_unknown(env),
        Value::Int(value) => value.into_unknown(env),
        Value::Wide(value) => BigInt::from(value).into_unknown(env),
        Value::Float(value) => value.into_unknown(env),
        Value::Text(value) => value.into_unknown(env),
        Value::Bytes(value) => BufferSlice::copy_from(env, value)?.into_unknown(env),
        Value::Handle(handle) => External::new(handle).into_unknown(env),
        Value::List(items) => {
            items.into_iter().map(|item| to_js(env, item)).collect::<Result<Vec<_>>>()?.into_unknown(env)
        }
        Value::Unsupported => Err(Error::from_reason("a result has no JavaScript equivalent")),
    }
}
