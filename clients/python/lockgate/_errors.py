"""The exceptions."""


class LockgateError(Exception):
    """The base of all errors. `kind` is a stable name for the cause, such as `topic_not_found`."""

    def __init__(self, kind: str, message: str) -> None:
        super().__init__(kind, message)
        self.kind, self.message = kind, message

    def __str__(self) -> str:
        return self.message


class OutcomeUnknownError(LockgateError):
    """The request may have been applied. Repeat it only if a duplicate is harmless."""


class LeaseLostError(LockgateError):
    """The lease has ended, so the message may be delivered again."""


class NotAppliedError(LockgateError):
    """The request was not applied, so it is safe to repeat."""


class UnavailableError(NotAppliedError):
    """No broker was reachable, or the request timed out."""


class NotFoundError(NotAppliedError):
    """The topic or partition does not exist."""


class RefusedError(NotAppliedError):
    """The broker rejected the request, and would reject it again."""


class InvalidArgumentError(NotAppliedError, ValueError):
    """An argument is invalid."""


class ClosedError(NotAppliedError):
    """The object is closed, or belongs to the parent process."""


_CLASSES = {
    "outcome_unknown": OutcomeUnknownError,
    "lease_lost": LeaseLostError,
    "unavailable": UnavailableError,
    "not_found": NotFoundError,
    "refused": RefusedError,
    "invalid_argument": InvalidArgumentError,
    "closed": ClosedError,
}


def from_native(name: str, kind: str, message: str) -> LockgateError:
    return _CLASSES.get(name, LockgateError)(kind, message)


def invalid(message: str) -> InvalidArgumentError:
    return InvalidArgumentError("invalid_argument", message)
