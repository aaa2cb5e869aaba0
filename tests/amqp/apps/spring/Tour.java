import java.net.URI;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.LinkedBlockingQueue;
import org.springframework.amqp.AmqpRejectAndDontRequeueException;
import org.springframework.amqp.core.AnonymousQueue;
import org.springframework.amqp.core.BindingBuilder;
import org.springframework.amqp.core.Queue;
import org.springframework.amqp.core.QueueBuilder;
import org.springframework.amqp.core.TopicExchange;
import org.springframework.amqp.rabbit.connection.CachingConnectionFactory;
import org.springframework.amqp.rabbit.connection.CorrelationData;
import org.springframework.amqp.rabbit.core.RabbitAdmin;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.amqp.rabbit.listener.AbstractMessageListenerContainer;
import org.springframework.amqp.rabbit.listener.DirectMessageListenerContainer;
import org.springframework.amqp.rabbit.listener.SimpleMessageListenerContainer;
import org.springframework.amqp.rabbit.listener.adapter.MessageListenerAdapter;
import org.springframework.amqp.rabbit.listener.adapter.ReplyingMessageListener;

/** Uses Spring AMQP with its default settings. Arguments: the URL and a prefix for names. */
public final class Tour {
    private static final long TIMEOUT_MS = 30_000;

    private final CachingConnectionFactory factory;
    private final RabbitAdmin admin;
    private final RabbitTemplate template;
    private final String name;

    private Tour(URI url, String name) {
        this.factory = new CachingConnectionFactory(url);
        this.admin = new RabbitAdmin(factory);
        this.template = new RabbitTemplate(factory);
        this.name = name;
    }

    public static void main(String[] arguments) {
        try {
            var url = URI.create(arguments[0]);
            var tour = new Tour(url, arguments[1]);
            tour.sendAndReceive();
            tour.listen();
            tour.call();
            tour.confirm(url);
            equal(tour.admin.deleteQueue(tour.name), true);
            equal(tour.admin.getQueueInfo(tour.name), null);
            tour.factory.destroy();
            System.exit(0);
        } catch (Exception | AssertionError failure) {
            // The connection's threads would keep the JVM running.
            failure.printStackTrace();
            System.exit(1);
        }
    }

    private static void equal(Object actual, Object expected) {
        if (!Objects.equals(actual, expected)) {
            throw new AssertionError("got " + actual + ", expected " + expected);
        }
    }

    private void sendAndReceive() {
        var exchange = new TopicExchange(name);
        Queue queue = QueueBuilder.durable(name).deadLetterExchange("").deadLetterRoutingKey(name + ".dlq").build();
        admin.declareExchange(exchange);
        admin.declareQueue(queue);
        admin.declareQueue(new Queue(name + ".dlq"));
        admin.declareBinding(BindingBuilder.bind(queue).to(exchange).with("order.#"));
        template.convertAndSend(name, "order.paid", "first");
        equal(template.receiveAndConvert(name, TIMEOUT_MS), "first");

        var transactional = new RabbitTemplate(factory);
        transactional.setChannelTransacted(true);
        List.of("second", "third").forEach(text -> transactional.convertAndSend(name, text));
        equal(admin.getQueueInfo(name).getMessageCount() == 2, true);
        equal(transactional.receiveAndConvert(name), "second");
        equal(admin.purgeQueue(name), 1);
    }

    private void listen() throws InterruptedException {
        var seen = new LinkedBlockingQueue<String>();
        var container = new SimpleMessageListenerContainer(factory);
        container.setMessageListener(message -> {
            var text = new String(message.getBody());
            boolean isRedelivered = Boolean.TRUE.equals(message.getMessageProperties().getRedelivered());
            if (text.equals("poison")) {
                throw new AmqpRejectAndDontRequeueException("intended");
            } else if (text.equals("flaky") && !isRedelivered) {
                throw new IllegalStateException("intended");
            }
            seen.add(text);
        });
        start(container, name);
        for (var text : List.of("plain", "flaky")) {
            template.convertAndSend(name, text);
            equal(seen.take(), text);
        }
        template.convertAndSend(name, "poison");
        var dead = template.receive(name + ".dlq", TIMEOUT_MS);
        equal(dead.getMessageProperties().getXDeathHeader().getFirst().get("count"), 1L);
        container.stop();
    }

    private void call() {
        var requests = new AnonymousQueue();
        admin.declareQueue(requests);
        ReplyingMessageListener<String, String> upperCase = String::toUpperCase;
        var container = new DirectMessageListenerContainer(factory);
        container.setMessageListener(new MessageListenerAdapter(upperCase));
        start(container, requests.getName());
        equal(template.convertSendAndReceive(requests.getName(), "direct"), "DIRECT");
        var temporary = new RabbitTemplate(factory);
        temporary.setUseTemporaryReplyQueues(true);
        equal(temporary.convertSendAndReceive(requests.getName(), "temporary"), "TEMPORARY");
        template.stop();
        container.stop();
    }

    private void confirm(URI url) throws Exception {
        var confirming = new CachingConnectionFactory(url);
        confirming.setPublisherConfirmType(CachingConnectionFactory.ConfirmType.CORRELATED);
        confirming.setPublisherReturns(true);
        var mandatory = new RabbitTemplate(confirming);
        mandatory.setMandatory(true);
        for (var key : List.of("order.paid", "unbound")) {
            var correlation = new CorrelationData();
            mandatory.convertAndSend(name, key, "confirmed", correlation);
            equal(correlation.getFuture().get().ack(), true);
            equal(correlation.getReturned() != null, key.equals("unbound"));
        }
        confirming.destroy();
    }

    private static void start(AbstractMessageListenerContainer container, String queue) {
        container.setQueueNames(queue);
        container.afterPropertiesSet();
        container.start();
    }
}
