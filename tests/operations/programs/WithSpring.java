import java.net.URI;
import org.springframework.amqp.AmqpException;
import org.springframework.amqp.core.AnonymousQueue;
import org.springframework.amqp.core.BindingBuilder;
import org.springframework.amqp.core.Declarables;
import org.springframework.amqp.core.FanoutExchange;
import org.springframework.amqp.core.Queue;
import org.springframework.amqp.rabbit.connection.CachingConnectionFactory;
import org.springframework.amqp.rabbit.connection.CorrelationData;
import org.springframework.amqp.rabbit.core.RabbitAdmin;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.amqp.rabbit.listener.ConsumeOkEvent;
import org.springframework.amqp.rabbit.listener.ListenerContainerConsumerFailedEvent;
import org.springframework.amqp.rabbit.listener.SimpleMessageListenerContainer;
import org.springframework.context.support.GenericApplicationContext;

/** Publishes with confirms to a durable and an anonymous queue, and consumes both. Arguments: ADDRESS USER PASSWORD. */
public final class WithSpring {
    private static final String NAME = "spring";

    private WithSpring() {}

    public static void main(String[] arguments) {
        var url = URI.create("amqp://%s:%s@%s".formatted(arguments[1], arguments[2], arguments[0]));
        var factory = new CachingConnectionFactory(url);
        factory.setPublisherConfirmType(CachingConnectionFactory.ConfirmType.CORRELATED);
        var exchange = new FanoutExchange(NAME);
        var durable = new Queue("spring-jobs");
        var anonymous = new AnonymousQueue();

        // Spring redeclares only what its application context contains.
        var context = new GenericApplicationContext();
        context.registerBean(RabbitAdmin.class, () -> new RabbitAdmin(factory));
        context.registerBean(Declarables.class, () -> new Declarables(
                exchange, durable, anonymous,
                BindingBuilder.bind(durable).to(exchange), BindingBuilder.bind(anonymous).to(exchange)));
        var type = SimpleMessageListenerContainer.class;
        context.registerBean("durable", type, () -> listener(factory, durable, "spring-durable"));
        context.registerBean("anonymous", type, () -> listener(factory, anonymous, "spring-anonymous"));
        context.addApplicationListener(event -> {
            if (event instanceof ConsumeOkEvent started && started.getQueue().equals(anonymous.getName())) {
                Events.emit("spring-anonymous", "subscribed", 0);
            } else if (event instanceof ListenerContainerConsumerFailedEvent
                    && event.getSource() == context.getBean("anonymous")) {
                Events.emit("spring-anonymous", "disconnected", 0);
            }
        });
        context.refresh();
        Events.spawn(() -> publish(new RabbitTemplate(factory)));
    }

    private static SimpleMessageListenerContainer listener(CachingConnectionFactory factory, Queue queue, String name) {
        var container = new SimpleMessageListenerContainer(factory);
        container.setQueues(queue);
        container.setMessageListener(message -> Events.emit(name, "received", new String(message.getBody())));
        return container;
    }

    private static Void publish(RabbitTemplate template) throws Exception {
        for (long number = 1; ; number++) {
            var correlation = new CorrelationData();
            Events.emit(NAME, "sent", number);
            try {
                template.convertAndSend(NAME, "", Long.toString(number), correlation);
                var confirm = correlation.getFuture().get();
                if (confirm.ack()) {
                    Events.emit(NAME, "confirmed", number);
                } else {
                    System.err.println("message " + number + " was not confirmed: " + confirm.reason());
                }
            } catch (AmqpException error) {
                error.printStackTrace();
            }
            Thread.sleep(Events.SEND_INTERVAL_MS);
        }
    }
}
