import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.net.InetSocketAddress;
import java.nio.charset.StandardCharsets;
import java.util.Optional;
import java.util.Scanner;
import javax.security.auth.login.Configuration;
import kafka.server.KafkaConfig;
import kafka.server.KafkaRaftServer;
import kafka.tools.StorageTool;
import org.apache.kafka.common.message.ApiVersionsResponseData;
import org.apache.kafka.common.metrics.Metrics;
import org.apache.kafka.common.network.ChannelBuilders;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.requests.ApiVersionsResponse;
import org.apache.kafka.common.security.JaasContext;
import org.apache.kafka.common.security.auth.SecurityProtocol;
import org.apache.kafka.common.security.scram.internals.ScramMechanism;
import org.apache.kafka.common.security.token.delegation.internals.DelegationTokenCache;
import org.apache.kafka.common.utils.LogContext;
import org.apache.kafka.common.utils.Time;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.raft.QuorumConfig;
import org.apache.kafka.security.CredentialProvider;
import org.slf4j.LoggerFactory;

/**
 * Runs Kafka's checks on many properties files in one process.
 *
 * <p>Reads one command a line, its arguments separated by tabs, and prints one result a line. {@code format ARGS} runs
 * kafka-storage; {@code start FILE} runs the checks of a controller before it opens its listeners;
 * {@code jaas FILE} selects the JAAS file for later commands. The result is {@code ok}, or {@code refused} and the reason.
 */
public class FileVerdicts {
    private static final LogContext LOG = new LogContext();

    private interface Check {
        void run() throws Exception;
    }

    public static void main(String[] ignored) {
        PrintStream out = new PrintStream(new java.io.FileOutputStream(java.io.FileDescriptor.out), true);
        // The tools' output is not part of a result.
        System.setOut(new PrintStream(new ByteArrayOutputStream()));
        Scanner lines = new Scanner(System.in, StandardCharsets.UTF_8);
        while (lines.hasNextLine()) {
            String[] words = lines.nextLine().split("\t", -1);
            switch (words[0]) {
                case "format" -> out.println(verdict(() -> format(words)));
                case "start" -> out.println(verdict(() -> start(words[1])));
                case "jaas" -> out.println(verdict(() -> selectJaasFile(words[1])));
                default -> throw new IllegalArgumentException(words[0]);
            }
        }
    }

    private static String verdict(Check check) {
        try {
            check.run();
            return "ok";
        } catch (Throwable error) {
            StringBuilder reason = new StringBuilder("refused");
            for (Throwable cause = error; cause != null; cause = cause.getCause()) {
                reason.append(' ').append(cause.getClass().getSimpleName()).append(": ").append(cause.getMessage());
            }
            return reason.toString().replaceAll("\\s+", " ");
        }
    }

    private static void format(String[] args) throws Exception {
        PrintStream nowhere = new PrintStream(new ByteArrayOutputStream());
        if (StorageTool.execute(args, nowhere) != 0) {
            throw new IllegalArgumentException("wrong usage");
        }
    }

    private static void selectJaasFile(String file) {
        System.setProperty("java.security.auth.login.config", file);
        Configuration.setConfiguration(null);
    }

    private static void start(String file) throws Exception {
        KafkaConfig config = KafkaConfig.fromProps(Utils.loadProps(file), false);
        KafkaRaftServer.initializeLogDirs(config, LoggerFactory.getLogger("start"), "");
        QuorumConfig.parseVoterConnections(config.quorumConfig().voters());
        QuorumConfig.parseBootstrapServers(config.quorumConfig().bootstrapServers());
        try (Metrics metrics = new Metrics()) {
            var authorizer = config.createNewAuthorizer(metrics, "controller");
            if (authorizer.isDefined()) {
                authorizer.get().close();
            }
        }
        DelegationTokenCache tokens = new DelegationTokenCache(ScramMechanism.mechanismNames());
        CredentialProvider credentials = new CredentialProvider(ScramMechanism.mechanismNames(), tokens);
        for (var listeners = config.controllerListeners().iterator(); listeners.hasNext(); ) {
            var listener = listeners.next();
            new InetSocketAddress(listener.port()); // throws if the port is invalid, as opening the listener does
            ListenerName name = new ListenerName(listener.listener());
            ChannelBuilders.serverChannelBuilder(name, name.equals(config.interBrokerListenerName()),
                listener.securityProtocol(), config, credentials.credentialCache, credentials.tokenCache, Time.SYSTEM,
                LOG, version -> new ApiVersionsResponse(new ApiVersionsResponseData())).close();
        }
        ListenerName first = new ListenerName(config.controllerListenerNames().get(0));
        SecurityProtocol protocol = Optional.ofNullable(config.effectiveListenerSecurityProtocolMap().get(first))
            .orElseThrow(() -> new IllegalArgumentException("no protocol of " + first));
        ChannelBuilders.clientChannelBuilder(protocol, JaasContext.Type.SERVER, config, first,
            config.saslMechanismControllerProtocol(), Time.SYSTEM, LOG).close();
    }
}
