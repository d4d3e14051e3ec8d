package quorate;

import static java.util.concurrent.CompletableFuture.completedFuture;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Collection;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import java.util.concurrent.CompletableFuture;
import kafka.network.SocketServer;
import kafka.raft.KafkaRaftManager;
import kafka.server.ControllerServer;
import kafka.server.SharedServer;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.internals.Plugin;
import org.apache.kafka.common.metrics.Quota;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.quota.ClientQuotaEntity;
import org.apache.kafka.common.requests.ApiError;
import org.apache.kafka.controller.Controller;
import org.apache.kafka.controller.QuorumController;
import org.apache.kafka.controller.ResultOrError;
import org.apache.kafka.image.publisher.ControllerRegistrationsPublisher;
import org.apache.kafka.metadata.KafkaConfigSchema;
import org.apache.kafka.metadata.authorizer.StandardAcl;
import org.apache.kafka.metadata.bootstrap.BootstrapMetadata;
import org.apache.kafka.raft.KafkaRaftClient;
import org.apache.kafka.raft.LogOffsetMetadata;
import org.apache.kafka.raft.RaftLog;
import org.apache.kafka.server.ServerSocketFactory;
import org.apache.kafka.server.authorizer.Authorizer;
import org.apache.kafka.server.common.ApiMessageAndVersion;
import org.apache.kafka.server.quota.ControllerMutationQuotaManager;
import org.apache.kafka.server.quota.QuotaFactory.QuotaManagers;
import scala.Option;

/**
 * Takes the place of Kafka's controller in a test, and runs {@code quorate start} with its settings and its directory.
 *
 * <p>Tests also reach into the objects of a controller, mostly to wait for something. What they read there comes from
 * {@link MetadataFiles}, and what they change goes through {@link ControllerClient}.
 */
public class QuorateController extends ControllerServer {
    /** The port of each listener. A restart keeps them. */
    private final Map<String, Integer> ports = new LinkedHashMap<>();

    private final MetadataFiles files = new MetadataFiles(config().metadataLogDir());
    private volatile ControllerProcess process;

    public QuorateController(SharedServer shared, KafkaConfigSchema schema, BootstrapMetadata bootstrap) {
        super(shared, schema, bootstrap);
    }

    @Override
    public void startup() {
        if (config().processRoles().size() > 1) {
            throw Stubs.needsJvm("a node that is both broker and controller");
        }
        if (isRunning()) {
            return;
        }

        process = Stubs.unchecked(this::startProcess);
        sharedServer().raftManager_$eq(raftManager());
        socketServerFirstBoundPortFuture().complete(firstPort());
    }

    private ControllerProcess startProcess() throws Exception {
        for (var listener : scala.jdk.javaapi.CollectionConverters.asJava(config().listeners())) {
            String name = listener.listener();
            if (!ports.containsKey(name)) {
                ports.put(name, ControllerProcess.reservePort(sharedServer().socketFactory(), name, listener.port()));
            }
        }

        Properties settings = ControllerSettings.of(config(), ports);
        if (UncleanElectionsMeter.isNeeded()) {
            int httpPort = ControllerProcess.reservePort(ServerSocketFactory.INSTANCE, "HTTP", 0);
            settings.put("quorate.metrics.listener", "localhost:" + httpPort);
            UncleanElectionsMeter.register(httpPort);
        }

        writeIds();
        ControllerProcess started = ControllerProcess.start(settings);
        started.awaitStart();
        return started;
    }

    /** A test gives Kafka's controller its ids in memory, and they may differ from those with which it has formatted. */
    private void writeIds() throws IOException {
        Path file = Path.of(config().metadataLogDir(), "meta.properties");
        var ensemble = sharedServer().metaPropsEnsemble();
        Uuid directoryId = ensemble.logDirProps().get(ensemble.metadataLogDir().get()).directoryId().get();
        if (Files.exists(file)) {
            Files.writeString(file, Files.readString(file)
                    .replaceAll("cluster.id=.*", "cluster.id=" + clusterId())
                    .replaceAll("directory.id=.*", "directory.id=" + directoryId));
        }
    }

    @Override
    public void shutdown() {
        Stubs.unchecked(this::stopProcess);
    }

    private CompletableFuture<Void> stopProcess() throws InterruptedException {
        if (isRunning()) {
            process.stop();
        }
        return completedFuture(null);
    }

    @Override
    public void awaitShutdown() {
        if (isRunning()) {
            process.awaitExit();
        }
    }

    private boolean isRunning() {
        return process != null && process.isAlive();
    }

    private int firstPort() {
        return ports.values().iterator().next();
    }

    private ControllerClient client() {
        return new ControllerClient(firstPort());
    }

    @Override
    public Controller controller() {
        return Stubs.of(QuorumController.class, Map.of(
                "nodeId", call -> config().nodeId(),
                "isActive", call -> isRunning() && files.leaderAndEpoch().isLeader(config().nodeId()),
                "waitForReadyBrokers", call -> waitForUnfencedBrokers(call.getArgument(0)),
                "findAllTopicIds", call -> completedFuture(new HashMap<>(files.image().topics().topicNameToIdView())),
                "findTopicIds", call -> completedFuture(findTopicIds(call.getArgument(1))),
                "registerBroker", call -> client().registerBroker(call.getArgument(1)),
                "incrementalAlterConfigs", call -> client().alterConfigs(call.getArgument(1), call.getArgument(2))));
    }

    private CompletableFuture<Void> waitForUnfencedBrokers(int count) throws IOException, InterruptedException {
        while (files.image().cluster().brokers().values().stream().filter(broker -> !broker.fenced()).count() < count) {
            Thread.sleep(20);
        }
        return completedFuture(null);
    }

    private Map<String, ResultOrError<Uuid>> findTopicIds(Collection<String> names) throws IOException {
        var results = new HashMap<String, ResultOrError<Uuid>>();
        for (String name : names) {
            var topic = files.image().topics().getTopic(name);
            var unknown = new ApiError(Errors.UNKNOWN_TOPIC_OR_PARTITION);
            results.put(name, topic == null ? new ResultOrError<>(unknown) : new ResultOrError<>(topic.id()));
        }
        return results;
    }

    @Override
    public Option<Plugin<Authorizer>> authorizerPlugin() {
        Object name = config().originals().get("authorizer.class.name");
        if (name == null || name.toString().isEmpty()) {
            return Option.empty();
        }

        Authorizer authorizer = Stubs.of(Authorizer.class, Map.of(
                "acls", call -> files.image().acls().acls().values().stream()
                        .map(StandardAcl::toBinding)
                        .filter(call.<AclBindingFilter>getArgument(0)::matches)
                        .toList(),
                "aclCount", call -> files.image().acls().acls().size(),
                "createAcls", call -> client().createAcls(call.getArgument(1)),
                "deleteAcls", call -> client().deleteAcls(call.getArgument(1))));
        return Option.apply(Plugin.wrapInstance(authorizer, null, "authorizer.class.name"));
    }

    @Override
    public ControllerRegistrationsPublisher registrationsPublisher() {
        return Stubs.of(ControllerRegistrationsPublisher.class, Map.of("controllers", call -> files.image().cluster().controllers()));
    }

    /** With this a test waits until the mutation quota of a user is in force. */
    @Override
    public QuotaManagers quotaManagers() {
        var mutations = Stubs.of(ControllerMutationQuotaManager.class, Map.of("quota", call -> mutationQuota(call.getArgument(0))));
        return new QuotaManagers(null, null, null, mutations, null, null, null, Optional.empty());
    }

    private Quota mutationQuota(String user) throws IOException {
        var entity = files.image().clientQuotas().entities().get(new ClientQuotaEntity(Map.of(ClientQuotaEntity.USER, user)));
        Double rate = entity == null ? null : entity.quotas().get("controller_mutation_rate");
        return Quota.upperBound(rate == null ? Long.MAX_VALUE : rate);
    }

    @Override
    public SocketServer socketServer() {
        return Stubs.of(SocketServer.class, Map.of(
                "config", call -> config(),
                "boundPort", call -> ports.get(call.<ListenerName>getArgument(0).value())));
    }

    @Override
    @SuppressWarnings("unchecked")
    public KafkaRaftManager<ApiMessageAndVersion> raftManager() {
        return Stubs.of(KafkaRaftManager.class, Map.of(
                "shutdown", call -> stopProcess().get(),
                "client", call -> Stubs.of(KafkaRaftClient.class, Map.of(
                        "shutdown", ignored -> stopProcess(),
                        "leaderAndEpoch", ignored -> files.leaderAndEpoch())),
                "raftLog", call -> Stubs.of(RaftLog.class, Map.of(
                        "endOffset", ignored -> new LogOffsetMetadata(files.image().offset() + 1)))));
    }
}
