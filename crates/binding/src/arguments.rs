//! Named arguments and their validation.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;

use crate::failure::Failure;
use crate::value::Value;

/// The arguments that an operation has not taken yet. Null counts as absent.
pub(crate) struct Arguments(Vec<(String, Value)>);

/// A type of argument. The error describes the accepted values.
pub(crate) trait Argument: Sized {
    fn parse(value: Value) -> Result<Self, String>;
}

impl Arguments {
    pub(crate) fn new(pairs: Value) -> Result<Self, Failure> {
        Ok(Self(Option::parse(pairs).map_err(Failure::invalid)?.unwrap_or_default()))
    }

    pub(crate) fn take<T: Argument>(&mut self, name: &str) -> Result<T, Failure> {
        let at = self.0.iter().position(|(known, _)| known == name);
        let value = at.map_or(Value::Null, |at| self.0.swap_remove(at).1);
        T::parse(value).map_err(|expected| Failure::invalid(format!("{name} must be {expected}")))
    }

    pub(crate) fn optional<T: Argument>(&mut self, name: &str) -> Result<Option<T>, Failure> {
        self.take(name)
    }

    pub(crate) fn or_default<T: Argument + Default>(&mut self, name: &str) -> Result<T, Failure> {
        Ok(self.optional(name)?.unwrap_or_default())
    }

    /// Overwrites a default if the argument is present.
    pub(crate) fn assign<T: Argument>(&mut self, name: &str, field: &mut T) -> Result<(), Failure> {
        self.optional(name)?.into_iter().for_each(|value| *field = value);
        Ok(())
    }

    /// Takes one of several words, or defaults to the first.
    pub(crate) fn choice<T: Clone>(&mut self, name: &str, choices: &[(&str, T)]) -> Result<T, Failure> {
        let Some(given) = self.optional::<String>(name)? else { return Ok(choices[0].1.clone()) };
        choices.iter().find(|(word, _)| *word == given).map(|(_, value)| value.clone()).ok_or_else(|| {
            let words: Vec<&str> = choices.iter().map(|(word, _)| *word).collect();
            Failure::invalid(format!("{name} is {given:?}, it must be one of {}", words.join(", ")))
        })
    }

    /// Rejects the remaining arguments, so that a misspelled option is not ignored.
    pub(crate) fn finish(self) -> Result<(), Failure> {
        self.0.first().map_or(Ok(()), |(name, _)| Err(Failure::invalid(format!("unknown option {name}"))))
    }

    /// Takes the last argument.
    pub(crate) fn last<T: Argument>(mut self, name: &str) -> Result<T, Failure> {
        let value = self.take(name)?;
        self.finish().map(|()| value)
    }
}

impl Argument for Value {
    fn parse(value: Value) -> Result<Self, String> {
        Ok(value)
    }
}

impl Argument for bool {
    fn parse(value: Value) -> Result<Self, String> {
        if let Value::Bool(flag) = value { Ok(flag) } else { Err("a boolean".into()) }
    }
}

impl Argument for String {
    fn parse(value: Value) -> Result<Self, String> {
        if let Value::Text(text) = value { Ok(text) } else { Err("a string".into()) }
    }
}

impl Argument for PathBuf {
    fn parse(value: Value) -> Result<Self, String> {
        <String as Argument>::parse(value).map(Into::into)
    }
}

impl Argument for Bytes {
    fn parse(value: Value) -> Result<Self, String> {
        match value {
            Value::Bytes(bytes) => Ok(bytes),
            Value::Text(text) => Ok(text.into()),
            _ => Err("bytes or a string".into()),
        }
    }
}

/// In milliseconds. Infinity is the longest duration.
impl Argument for Duration {
    fn parse(value: Value) -> Result<Self, String> {
        match value {
            Value::Float(ms) if ms >= 0.0 => Ok(Self::try_from_secs_f64(ms / 1000.0).unwrap_or(Self::MAX)),
            _ => Err("a duration of 0 or more".into()),
        }
    }
}

macro_rules! integers {
    ($($type:ty),*) => {
        $(impl Argument for $type {
            fn parse(value: Value) -> Result<Self, String> {
                let number = match value {
                    Value::Wide(number) => number,
                    Value::Float(number) if number.fract() == 0.0 => number as i128,
                    _ => return Err("an integer".into()),
                };
                number.try_into().map_err(|_| format!("from {} to {}, not {number}", Self::MIN, Self::MAX))
            }
        })*
    };
}
integers!(u8, u32, u64, i64, usize);

impl<T: Argument> Argument for Option<T> {
    fn parse(value: Value) -> Result<Self, String> {
        if let Value::Null = value { Ok(None) } else { T::parse(value).map(Some) }
    }
}

impl<T: Argument> Argument for Vec<T> {
    fn parse(value: Value) -> Result<Self, String> {
        let Value::List(items) = value else { return Err("a list".into()) };
        items.into_iter().map(T::parse).collect::<Result<_, _>>().map_err(|item| format!("{item} in each entry"))
    }
}

impl<K: Argument, V: Argument> Argument for (K, V) {
    fn parse(value: Value) -> Result<Self, String> {
        let [key, value]: [Value; 2] = Vec::parse(value)?.try_into().map_err(|_| "a pair")?;
        Ok((K::parse(key)?, V::parse(value)?))
    }
}

impl<K: Argument + Ord, V: Argument> Argument for BTreeMap<K, V> {
    fn parse(value: Value) -> Result<Self, String> {
        Vec::<(K, V)>::parse(value).map(Self::from_iter)
    }
}
