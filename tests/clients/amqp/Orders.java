import com.rabbitmq.client.*;
import java.io.IOException;
import java.util.*;
import java.util.concurrent.*;

/** RabbitMQ's Java client. The consumer uses the first URL, and the publisher the second. */
public class Orders {
    static Connection connect(String url) throws Exception {
        ConnectionFactory factory = new ConnectionFactory();
        factory.setUri(url);
        return factory.newConnection();
    }

    static BlockingQueue<Delivery> consume(Channel channel, String queue, boolean autoAck) throws IOException {
        BlockingQueue<Delivery> deliveries = new LinkedBlockingQueue<>();
        channel.basicConsume(queue, autoAck, (tag, delivery) -> deliveries.add(delivery), tag -> {});
        return deliveries;
    }

    public static void main(String[] urls) throws Exception {
        try (Connection here = connect(urls[0]); Connection there = connect(urls[1])) {
            Channel consumer = here.createChannel(), publisher = there.createChannel();
            consumer.exchangeDeclare("shop", BuiltinExchangeType.TOPIC, true);
            String dead = consumer.queueDeclare().getQueue();
            consumer.queueBind(dead, "amq.fanout", "");
            consumer.queueDeclare("billing", true, false, false, Map.of("x-dead-letter-exchange", "amq.fanout", "x-message-ttl", 600_000));
            consumer.queueBind("billing", "shop", "order.*");

            CompletableFuture<Integer> returned = new CompletableFuture<>();
            publisher.addReturnListener(message -> returned.complete(message.getReplyCode()));
            publisher.confirmSelect();
            Map<String, Object> headers = Map.of("short", (short) 2, "byte", (byte) 1, "float", 1.5f, "list", List.of("a", 1L));
            AMQP.BasicProperties properties = MessageProperties.PERSISTENT_TEXT_PLAIN.builder().headers(headers).build();
            for (String key : List.of("order.paid", "order.broken", "user.joined")) {
                publisher.basicPublish("shop", key, true, properties, key.getBytes());
            }
            publisher.waitForConfirmsOrDie();
            System.out.println("returned: " + returned.get());

            consumer.basicQos(1);
            BlockingQueue<Delivery> orders = consume(consumer, "billing", false);
            Delivery paid = orders.take();
            System.out.println(new String(paid.getBody()) + ": " + new TreeMap<>(paid.getProperties().getHeaders()));
            consumer.basicAck(paid.getEnvelope().getDeliveryTag(), false);
            consumer.basicNack(orders.take().getEnvelope().getDeliveryTag(), false, false);
            Delivery letter = consume(consumer, dead, true).take();
            System.out.println(new String(letter.getBody()) + ": " + letter.getProperties().getHeaders().get("x-first-death-reason"));
        }
    }
}
