import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.Map;
import java.util.concurrent.Callable;

import com.fasterxml.jackson.databind.ObjectMapper;

/**
 * Runs one workload per line of JSON on standard input, so that one warm JVM serves all passes. After the lead-in, it
 * prints an empty object and waits for another line, so that the caller can read its counters. Then it prints the result.
 */
public final class Generator {
    private Generator() {}

    private static Map<String, ?> run(Workload workload, Callable<String> afterLeadIn) throws Exception {
        if (workload.shareConsumers() > 0) {
            return new SharePass(workload).run(afterLeadIn);
        }
        try (var pass = new Pass(workload)) {
            return pass.run(afterLeadIn);
        }
    }

    public static void main(String[] arguments) throws IOException {
        var json = new ObjectMapper();
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            Map<String, ?> result;
            try {
                result = run(json.readValue(line, Workload.class), () -> {
                    System.out.println("{}");
                    return input.readLine();
                });
            } catch (Exception error) {
                result = Map.of("error", error.toString());
            }
            System.out.println(json.writeValueAsString(result));
        }
    }
}
