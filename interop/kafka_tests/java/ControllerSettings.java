package quorate;

import java.io.File;
import java.io.FileOutputStream;
import java.io.IOException;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.util.Collection;
import java.util.Collections;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Properties;
import java.util.stream.Collectors;
import javax.security.auth.login.AppConfigurationEntry;
import javax.security.auth.login.Configuration;
import kafka.server.KafkaConfig;
import org.apache.kafka.common.config.types.Password;

/** Turns the settings of a test's controller into a properties file. Each deviation from them has a method here. */
final class ControllerSettings {
    private static final String STANDARD_AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";

    /** {@code ports} has the port of each listener. */
    static Properties of(KafkaConfig config, Map<String, Integer> ports) throws IOException, GeneralSecurityException {
        var settings = new Properties();
        config.originals().forEach((key, value) -> {
            if (value != null) {
                settings.put(key, text(value));
            }
        });
        settings.putIfAbsent("log.dirs", config.metadataLogDir());

        setPorts(settings, ports);
        ports.keySet().forEach(listener -> copyJaasFile(settings, listener));
        convertKeyStores(settings);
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

    /** Tests write port 0, and ask the controller's objects for the real one. */
    private static void setPorts(Properties settings, Map<String, Integer> ports) {
        var listeners = ports.entrySet().stream().map(port -> port.getKey() + "://localhost:" + port.getValue());
        settings.put("listeners", listeners.collect(Collectors.joining(",")));

        int firstPort = ports.values().iterator().next();
        settings.computeIfPresent("controller.quorum.voters", (key, voters) -> text(voters).replaceAll(":0$", ":" + firstPort));
    }

    /** quorate reads no JAAS file, so the section KafkaServer becomes settings of each listener with SASL. */
    private static void copyJaasFile(Properties settings, String listener) {
        if (!settings.getProperty("listener.security.protocol.map", "").contains(listener + ":SASL")) {
            return;
        }
        AppConfigurationEntry[] modules = Configuration.getConfiguration().getAppConfigurationEntry("KafkaServer");
        if (modules == null) {
            return;
        }

        for (AppConfigurationEntry module : modules) {
            var line = new StringBuilder(module.getLoginModuleName() + " required");
            module.getOptions().forEach((name, value) -> line.append(" " + name + "=\"" + value + "\""));

            boolean isPlain = module.getLoginModuleName().contains("Plain");
            for (String mechanism : isPlain ? List.of("plain") : List.of("scram-sha-256", "scram-sha-512")) {
                String prefix = "listener.name." + listener.toLowerCase(Locale.ROOT) + "." + mechanism;
                settings.putIfAbsent(prefix + ".sasl.jaas.config", line + ";");
            }
        }
    }

    /** quorate reads PKCS12 and PEM, but not JKS. */
    private static void convertKeyStores(Properties settings) throws IOException, GeneralSecurityException {
        for (String key : settings.stringPropertyNames()) {
            String prefix = key.replaceFirst("location$", "");
            if (key.endsWith("store.location") && settings.getProperty(prefix + "type", "JKS").equals("JKS")) {
                char[] password = settings.getProperty(prefix + "password").toCharArray();
                settings.put(key, toPkcs12(new File(settings.getProperty(key)), password).toString());
                settings.put(prefix + "type", "PKCS12");
            }
        }
    }

    private static File toPkcs12(File jks, char[] password) throws IOException, GeneralSecurityException {
        KeyStore source = KeyStore.getInstance(jks, password);
        KeyStore target = KeyStore.getInstance("PKCS12");
        target.load(null, null);
        for (String alias : Collections.list(source.aliases())) {
            var protection = source.isKeyEntry(alias) ? new KeyStore.PasswordProtection(password) : null;
            target.setEntry(alias, source.getEntry(alias, protection), protection);
        }

        File file = File.createTempFile("store", ".p12");
        try (var out = new FileOutputStream(file)) {
            target.store(out, password);
        }
        return file;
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
