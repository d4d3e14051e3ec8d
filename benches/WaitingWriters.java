import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Kafka's load in `benches/store`: writers that each wait for an acknowledgement before their next write. The writes go to the
 * partitions in turn. A writer sends from the callback of its last write, which spares Kafka a thread for each writer.
 *
 * The argument names the brokers. Each input line is a load: the topic, the number of writers, the number of producers that they
 * share, and the seconds. The program then prints the writes a second. It keeps running, so that its code stays compiled.
 */
public class WaitingWriters {
    private static final byte[] VALUE = new byte[1000];

    private final AtomicLong started = new AtomicLong();
    private final String topic;
    private final int partitions;
    private final CountDownLatch running;
    private final long deadline;

    private WaitingWriters(String topic, int partitions, int writers, long deadline) {
        this.topic = topic;
        this.partitions = partitions;
        this.running = new CountDownLatch(writers);
        this.deadline = deadline;
    }

    public static void main(String[] args) throws Exception {
        // With the default of 16 KiB, 64 writers on one partition would need several batches, each with its own sync.
        Map<String, Object> config = Map.of(
            "bootstrap.servers", args[0], "acks", "all", "enable.idempotence", true, "linger.ms", 0, "batch.size", 128 << 10);
        List<KafkaProducer<byte[], byte[]>> producers = new ArrayList<>();

        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            String[] words = line.split(" ");
            int count = Integer.parseInt(words[2]);
            while (producers.size() < count) {
                producers.add(new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer()));
            }
            double rate = measure(producers.subList(0, count), words[0], Integer.parseInt(words[1]), Double.parseDouble(words[3]));
            System.out.println("rate " + rate);
        }
    }

    private static double measure(List<KafkaProducer<byte[], byte[]>> producers, String topic, int writers, double seconds)
            throws InterruptedException {
        // A callback must not wait for metadata, because its own thread fetches the metadata.
        int partitions = 0;
        for (var producer : producers) {
            partitions = producer.partitionsFor(topic).size();
        }

        long began = System.nanoTime();
        var load = new WaitingWriters(topic, partitions, writers, began + (long) (seconds * 1e9));
        for (int writer = 0; writer < writers; writer++) {
            load.write(producers.get(writer % producers.size()));
        }
        load.running.await();
        return load.started.get() * 1e9 / (System.nanoTime() - began);
    }

    private void write(KafkaProducer<byte[], byte[]> producer) {
        int partition = (int) (started.getAndIncrement() % partitions);
        producer.send(new ProducerRecord<>(topic, partition, null, VALUE), (written, error) -> {
            if (error != null) {
                error.printStackTrace();
                Runtime.getRuntime().halt(1);
            } else if (System.nanoTime() - deadline < 0) {
                write(producer);
            } else {
                running.countDown();
            }
        });
    }
}
