//! Exposes `lockgate-binding` to Python. `lockgate/_native.pyi` declares the types.
//!
//! Nothing here blocks or releases the interpreter lock, and the I/O thread never takes it.

use std::io::Write;
use std::os::fd::{IntoRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::{Mutex, MutexGuard, PoisonError};

use lockgate_binding::{self as binding, Value};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyByteArray, PyBytes, PyFloat, PyList, PyMemoryView, PyString, PyTuple};

#[pyclass(frozen, module = "lockgate._native")]
struct Handle(binding::Handle);

#[pyclass(frozen, module = "lockgate._native")]
struct Calls(Mutex<binding::Calls>);

impl Calls {
    fn lock(&self) -> MutexGuard<'_, binding::Calls> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[pymethods]
impl Calls {
    /// Also returns a socket that becomes readable when a call is woken. The caller must close it.
    #[staticmethod]
    fn open() -> PyResult<(Self, RawFd)> {
        let (reader, writer) = UnixStream::pair()?;
        writer.set_nonblocking(true)?;
        let calls = binding::Calls::new(move || drop((&writer).write_all(&[0])))?;
        Ok((Self(Mutex::new(calls)), reader.into_raw_fd()))
    }

    fn start<'py>(
        &self,
        id: i64,
        target: Option<&Handle>,
        operation: String,
        arguments: &Bound<'py, PyAny>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let (py, arguments) = (arguments.py(), from_python(arguments, Value::MAX_DEPTH)?);
        let outcome = self.lock().start(id, target.map(|target| &target.0), operation, arguments);
        to_python(py, outcome.into())
    }

    fn poll<'py>(&self, py: Python<'py>, id: i64) -> PyResult<Bound<'py, PyAny>> {
        let outcome = self.lock().poll(id);
        to_python(py, outcome.into())
    }

    fn cancel(&self, id: i64) {
        self.lock().cancel(id);
    }

    fn woken(&self) -> Vec<i64> {
        self.lock().woken()
    }
}

fn from_python(value: &Bound<'_, PyAny>, depth: usize) -> PyResult<Value> {
    Ok(if value.is_none() {
        Value::Null
    } else if let Ok(text) = value.cast::<PyString>() {
        Value::Text(text.to_str()?.to_owned())
    } else if let Ok(bytes) = value.cast::<PyBytes>() {
        Value::Bytes(bytes.as_bytes().to_vec().into())
    } else if depth > 0 && (value.is_instance_of::<PyList>() || value.is_instance_of::<PyTuple>()) {
        Value::List(value.try_iter()?.map(|item| from_python(&item?, depth - 1)).collect::<PyResult<_>>()?)
    } else if let Ok(flag) = value.cast::<PyBool>() {
        Value::Bool(flag.is_true())
    } else if let Ok(number) = value.cast::<PyFloat>() {
        Value::Float(number.value())
    } else if value.is_instance_of::<PyByteArray>() || value.is_instance_of::<PyMemoryView>() {
        Value::Bytes(PyByteArray::from(value)?.to_vec().into())
    } else {
        value.extract().map_or(Value::Unsupported, Value::Wide)
    })
}

fn to_python(py: Python<'_>, value: Value) -> PyResult<Bound<'_, PyAny>> {
    match value {
        Value::Null | Value::Unsupported => Ok(py.None().into_bound(py)),
        Value::Bool(value) => value.into_bound_py_any(py),
        Value::Int(value) => value.into_bound_py_any(py),
        Value::Wide(value) => value.into_bound_py_any(py),
        Value::Float(value) => value.into_bound_py_any(py),
        Value::Text(value) => value.into_bound_py_any(py),
        Value::Bytes(value) => Ok(PyBytes::new(py, &value).into_any()),
        Value::Handle(handle) => Handle(handle).into_bound_py_any(py),
        Value::List(items) => {
            let items = items.into_iter().map(|item| to_python(py, item)).collect::<PyResult<Vec<_>>>()?;
            Ok(PyTuple::new(py, items)?.into_any())
        }
    }
}

#[pymodule(gil_used = true)]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add("VERSION", env!("CARGO_PKG_VERSION"))?;
    module.add_class::<Calls>()?;
    module.add_class::<Handle>()
}
