package quorate;

import com.yammer.metrics.core.Meter;
import com.yammer.metrics.core.Metric;
import com.yammer.metrics.core.MetricName;
import com.yammer.metrics.core.MetricsRegistry;
import java.io.IOException;
import java.lang.reflect.Field;
import java.net.URI;
import java.util.Map;
import org.apache.kafka.server.metrics.KafkaYammerMetrics;

/** Shows a metric of the controller's process in this JVM's registry, where the tests of unclean elections read it. */
final class UncleanElectionsMeter {
    private static final MetricName NAME = new MetricName("kafka.controller", "ControllerStats", "UncleanLeaderElectionsPerSec");
    private static final String PROMETHEUS_NAME = "kafka_controller_controllerstats_uncleanleaderelections_total";

    static boolean isNeeded() {
        return Runner.currentClass().endsWith(".UncleanLeaderElectionTest");
    }

    @SuppressWarnings("unchecked")
    static void register(int httpPort) throws ReflectiveOperationException {
        // The registry has no method to add a meter that it has not created.
        Field metrics = MetricsRegistry.class.getDeclaredField("metrics");
        metrics.setAccessible(true);

        Meter meter = Stubs.of(Meter.class, Map.of("count", call -> count(httpPort), "stop", call -> null));
        ((Map<MetricName, Metric>) metrics.get(KafkaYammerMetrics.defaultRegistry())).put(NAME, meter);
    }

    private static long count(int httpPort) throws IOException {
        try (var page = URI.create("http://localhost:" + httpPort + "/metrics").toURL().openStream()) {
            String line = new String(page.readAllBytes()).lines().filter(it -> it.startsWith(PROMETHEUS_NAME)).findFirst().orElseThrow();
            return (long) Double.parseDouble(line.substring(line.lastIndexOf(' ') + 1));
        }
    }
}
