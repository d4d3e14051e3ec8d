package quorate;

import java.util.Collection;
import java.util.Map;
import java.util.Properties;
import java.util.stream.Collectors;
import kafka.server.KafkaConfig;
import org.apache.kafka.common.config.types.Password;

/** Turns the settings of a test's controller into a properties file. Each deviation from them has a method here. */
final class ControllerSettings {
    private static final String STANDARD_AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";

    /** {@code ports} has the port of each listener. */
    static Properties of(KafkaConfig config, Map<String, Integer> ports) {
        var settings = new Properties();
        config.originals().forEach((key, value) -> {
            if (value != null) {
                settings.put(key, text(value));
            }
        });
        settings.putIfAbsent("log.dirs", config.metadataLogDir());

        useKafkasDefaults(settings);
        setPorts(settings, ports);
        replacePrincipalBuilder(settings);
        replaceCredentialsAuthorizer(settings);
        return settings;
    }

    private static String text(Object value) {
        if (value instanceof Password password) {
            return password.value();
        }
        if (value instanceof Class<?> type) {
            return type.getName();
        }
        if (value instanceof Collection<?> list) {
            return list.stream().map(String::valueOf).collect(Collectors.joining(","));
        }
        return value.toString();
    }

    /** A new cluster of quorate has safer defaults, and the tests expect Kafka's. */
    private static void useKafkasDefaults(Properties settings) {
        settings.putIfAbsent("default.replication.factor", "1");
        settings.putIfAbsent("min.insync.replicas", "1");
        // Some tests advertise other hosts than localhost. The controller still listens only there.
        settings.putIfAbsent("quorate.open.access", "true");
    }

    /** Tests write port 0, and ask the controller's objects for the real one. */
    private static void setPorts(Properties settings, Map<String, Integer> ports) {
        var listeners = ports.entrySet().stream().map(port -> port.getKey() + "://localhost:" + port.getValue());
        settings.put("listeners", listeners.collect(Collectors.joining(",")));

        int firstPort = ports.values().iterator().next();
        settings.computeIfPresent("controller.quorum.voters", (key, voters) -> text(voters).replaceAll(":0$", ":" + firstPort));
    }

    /**
     * On a controller, the principal builders of the tests only make the brokers' connections without a login those of
     * a super user. Forwarded requests keep the principal that the broker has built.
     */
    private static void replacePrincipalBuilder(Properties settings) {
        if (settings.remove("principal.builder.class") != null) {
            settings.merge("super.users", "User:ANONYMOUS", (users, anonymous) -> users + ";" + anonymous);
        }
    }

    /** For requests about SCRAM, the authorizers of those tests decide like the standard one with ANONYMOUS as super user. */
    private static void replaceCredentialsAuthorizer(Properties settings) {
        if (settings.getProperty("authorizer.class.name", "").matches("kafka\\.server\\.(Alter|Describe)CredentialsTest.*")) {
            settings.put("authorizer.class.name", STANDARD_AUTHORIZER);
        }
    }
}
