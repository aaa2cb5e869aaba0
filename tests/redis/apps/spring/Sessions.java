import java.net.URI;
import java.time.Duration;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.event.EventListener;
import org.springframework.data.redis.connection.RedisStandaloneConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.session.FindByIndexNameSessionRepository;
import org.springframework.session.Session;
import org.springframework.session.data.redis.RedisIndexedSessionRepository;
import org.springframework.session.data.redis.config.annotation.web.http.EnableRedisIndexedHttpSession;
import org.springframework.session.events.AbstractSessionEvent;

/** The Spring Session application of applications.py, which describes its input and output. */
public record Sessions<S extends Session>(FindByIndexNameSessionRepository<S> repository) {
    static final Set<String> EVENTS = ConcurrentHashMap.newKeySet();
    static final Duration HOUR = Duration.ofHours(1);

    @Configuration(proxyBeanMethods = false)
    @EnableRedisIndexedHttpSession
    static class Application {
        @Bean
        LettuceConnectionFactory connections() {
            // Lettuce would split the URL's login at the escaped colon in the user name.
            URI url = URI.create(System.getenv("REDIS_URL"));
            String login = url.getUserInfo();
            var server = new RedisStandaloneConfiguration(url.getHost(), url.getPort());
            server.setUsername(login.substring(0, login.lastIndexOf(':')));
            server.setPassword(login.substring(login.lastIndexOf(':') + 1));
            return new LettuceConnectionFactory(server);
        }

        @EventListener
        void record(AbstractSessionEvent event) {
            EVENTS.add(event.getClass().getSimpleName() + event.getSessionId());
        }
    }

    public static void main(String[] arguments) throws Exception {
        try (var context = new AnnotationConfigApplicationContext(Application.class)) {
            new Sessions<>(context.getBean(RedisIndexedSessionRepository.class)).run();
        }
    }

    void run() throws Exception {
        String kept = create("kept", HOUR);
        work();
        report("fault");
        System.in.read();
        // Events are lost until the listener has subscribed again to both its pattern and its channels.
        String probe;
        do {
            probe = create("probe", HOUR);
            repository.deleteById(probe);
            Thread.sleep(200);
        } while (!hasEvent("Created", probe) || !hasEvent("Deleted", probe));
        work();
        repository.deleteById(kept);
        await("Deleted", kept);
        reportSessions();
    }

    void work() throws InterruptedException {
        String deleted = create("deleted", HOUR);
        await("Created", deleted);
        reportSessions();
        repository.deleteById(deleted);
        await("Deleted", deleted);
        await("Expired", create("expired", Duration.ofSeconds(1)));
        reportSessions();
    }

    String create(String label, Duration lifetime) {
        S session = repository.createSession();
        session.setAttribute(FindByIndexNameSessionRepository.PRINCIPAL_NAME_INDEX_NAME, "ann");
        session.setAttribute("label", label);
        session.setMaxInactiveInterval(lifetime);
        repository.save(session);
        return session.getId();
    }

    void reportSessions() {
        var sessions = repository.findByPrincipalName("ann").values();
        report(sessions.stream().map(one -> one.<String>getAttribute("label")).sorted().toList());
    }

    static boolean hasEvent(String kind, String id) {
        return EVENTS.contains("Session" + kind + "Event" + id);
    }

    static void await(String kind, String id) throws InterruptedException {
        while (!hasEvent(kind, id)) {
            Thread.sleep(20);
        }
        report(kind);
    }

    static void report(Object result) {
        System.out.println("\"" + result + "\"");
    }
}
