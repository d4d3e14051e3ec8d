import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.Map;
import java.util.concurrent.ConcurrentSkipListSet;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * A stock producer with default settings, which include acks=all. It writes to all partitions in turn.
 *
 * Arguments: the brokers, the topic, the number of its partitions, the records a second. For each line on its input it waits until
 * all earlier records are acknowledged. Then it prints the longest time that one of them took, in ms, and how many have failed.
 */
public class PausedProducer {
    private static final ConcurrentSkipListSet<Long> pendingSince = new ConcurrentSkipListSet<>();
    private static final AtomicLong longestNanos = new AtomicLong();
    private static final AtomicLong failures = new AtomicLong();

    public static void main(String[] args) throws Exception {
        Thread writer = new Thread(() -> write(args[0], args[1], Integer.parseInt(args[2]), Integer.parseInt(args[3])));
        writer.setDaemon(true);
        writer.start();

        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        while (input.readLine() != null) {
            long requested = System.nanoTime();
            while (pendingSince.floor(requested) != null) {
                Thread.sleep(10);
            }
            System.out.println("longest " + longestNanos.getAndSet(0) / 1e6 + " " + failures.getAndSet(0));
        }
    }

    private static void write(String brokers, String topic, int partitions, int recordsPerSecond) {
        var serializer = new ByteArraySerializer();
        try (var producer = new KafkaProducer<>(Map.of("bootstrap.servers", brokers), serializer, serializer)) {
            for (int count = 0; ; count++) {
                long sent = System.nanoTime();
                pendingSince.add(sent);
                producer.send(new ProducerRecord<>(topic, count % partitions, null, new byte[100]), (written, error) -> {
                    longestNanos.accumulateAndGet(System.nanoTime() - sent, Math::max);
                    failures.addAndGet(error == null ? 0 : 1);
                    pendingSince.remove(sent);
                });
                Thread.sleep(1000 / recordsPerSecond);
            }
        } catch (InterruptedException stopped) {
            Thread.currentThread().interrupt();
        }
    }
}
