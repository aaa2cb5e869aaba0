import java.util.concurrent.Callable;

/** The Java side of events.py. */
final class Events {
    static final long SEND_INTERVAL_MS = 200;

    private Events() {}

    static void emit(String source, String kind, Object number) {
        System.out.println(System.nanoTime() + " " + source + " " + kind + " " + number);
    }

    /** Runs an endless loop on a new thread. Its failure ends the process. */
    static void spawn(Callable<Void> loop) {
        new Thread(() -> {
            try {
                loop.call();
            } catch (Throwable failure) {
                failure.printStackTrace();
            }
            Runtime.getRuntime().halt(1);
        }).start();
    }
}
