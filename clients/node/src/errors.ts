/** The base of all errors. */
export class LockgateError extends Error {
  /** A stable name for the cause, such as `topic_not_found`. */
  readonly kind: string;

  constructor(kind: string, message: string) {
    super(message);
    this.name = new.target.name;
    this.kind = kind;
  }
}

/** The request may have been applied. Repeat it only if a duplicate is harmless. */
export class OutcomeUnknownError extends LockgateError {}
/** The lease has ended, so the message may be delivered again. */
export class LeaseLostError extends LockgateError {}
/** The request was not applied, so it is safe to repeat. */
export class NotAppliedError extends LockgateError {}
/** No broker was reachable, or the request timed out. */
export class UnavailableError extends NotAppliedError {}
/** The topic or partition does not exist. */
export class NotFoundError extends NotAppliedError {}
/** The broker rejected the request, and would reject it again. */
export class RefusedError extends NotAppliedError {}
/** An argument is invalid. */
export class InvalidArgumentError extends NotAppliedError {}
/** The client, reader or worker is closed. */
export class ClosedError extends NotAppliedError {}
