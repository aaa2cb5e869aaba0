import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

import org.HdrHistogram.Histogram;
import org.HdrHistogram.Recorder;

/** Collects the outcomes of records from the clients' threads. */
final class Latencies {
    private final Recorder recorder = new Recorder(3);
    private final Semaphore completed = new Semaphore(0);
    private volatile Exception failure;

    void complete(long dueNanos) {
        recorder.recordValue(System.nanoTime() - dueNanos);
        completed.release();
    }

    void fail(Exception error) {
        failure = error;
    }

    /** Waits for this many records, and returns the nanoseconds recorded since the last call. */
    Histogram await(int records, long seconds) throws Exception {
        for (long waited = 0; waited < seconds; waited++) {
            boolean isComplete = completed.tryAcquire(records, 1, TimeUnit.SECONDS);
            if (failure != null) {
                throw failure;
            }
            if (isComplete) {
                return recorder.getIntervalHistogram();
            }
        }
        throw new TimeoutException(
                completed.availablePermits() + " of " + records + " records completed within " + seconds + " s");
    }
}
