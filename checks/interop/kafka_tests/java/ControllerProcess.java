package quorate;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.Properties;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.server.ServerSocketFactory;

/** One process of {@code quorate start}. The static methods keep the processes and ports of the current test. */
final class ControllerProcess {
    private static final long TIMEOUT_SECONDS = 30;

    private static final List<ControllerProcess> PROCESSES = new ArrayList<>();
    private static final List<Socket> RESERVED_PORTS = new ArrayList<>();
    private static Path filePrefix;

    private final Process process;
    private final Path log;
    private volatile boolean isServing;

    private ControllerProcess(Process process, Path log) {
        this.process = process;
        this.log = log;
    }

    /** The names of the properties files and logs of this test begin with {@code prefix}. */
    static synchronized void beginTest(Path prefix) {
        filePrefix = prefix;
    }

    /** Whether a controller of the current test has started to serve. */
    static synchronized boolean hasStarted() {
        return PROCESSES.stream().anyMatch(controller -> controller.isServing);
    }

    /** Kills what the test has left. Returns the failure of a controller, if there was one. */
    static synchronized Optional<String> endTest() {
        Optional<String> failure = PROCESSES.stream().flatMap(controller -> controller.failure().stream()).findFirst();
        PROCESSES.forEach(controller -> controller.process.destroyForcibly());
        PROCESSES.clear();

        RESERVED_PORTS.forEach(socket -> Stubs.unchecked(() -> {
            socket.close();
            return null;
        }));
        RESERVED_PORTS.clear();
        return failure;
    }

    /** A controller survives the panic of a request, so only its log shows that. */
    private Optional<String> failure() {
        if (Stubs.unchecked(() -> Files.readString(log)).contains("panicked")) {
            return Optional.of("quorate has panicked; see " + log);
        }
        if (isServing && !isAlive() && process.exitValue() != 0) {
            return Optional.of("quorate has ended with " + process.exitValue() + "; see " + log);
        }
        return Optional.empty();
    }

    /**
     * Takes over the port of a listener from the test, which may have bound it already to write it into the settings.
     *
     * <p>A socket that is bound but does not listen keeps other programs off the port, and lets the controller bind it.
     * The lock excludes a child process that still has a copy of the test's socket.
     */
    static synchronized int reservePort(ServerSocketFactory sockets, String listener, int port) throws IOException {
        int boundPort;
        try (var bound = sockets.openServerSocket(listener, new InetSocketAddress("localhost", port), 50, -1)) {
            boundPort = bound.socket().getLocalPort();
        }

        var reservation = new Socket();
        RESERVED_PORTS.add(reservation);
        reservation.setReuseAddress(true);
        reservation.bind(new InetSocketAddress("localhost", boundPort));
        return boundPort;
    }

    static synchronized ControllerProcess start(Properties settings) throws IOException {
        String prefix = filePrefix + "-start-" + (PROCESSES.size() + 1) + "-node-" + settings.get("node.id");
        try (var file = Files.newOutputStream(Path.of(prefix + ".properties"))) {
            settings.store(file, null);
        }

        Path log = Path.of(prefix + ".log");
        var command = new ProcessBuilder(System.getProperty("quorate.binary"), "start", prefix + ".properties");
        String jaasFile = System.getProperty("java.security.auth.login.config");
        if (jaasFile != null) {
            command.environment().put("KAFKA_OPTS", "-Djava.security.auth.login.config=" + jaasFile);
        }

        var controller = new ControllerProcess(command.redirectErrorStream(true).redirectOutput(log.toFile()).start(), log);
        PROCESSES.add(controller);
        return controller;
    }

    /** Waits until the controller has bound its listeners, or throws the reason for which it refuses to start. */
    void awaitStart() throws IOException, InterruptedException {
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(TIMEOUT_SECONDS);
        while (!Files.readString(log).contains(" starts as controller ")) {
            if (process.waitFor(10, TimeUnit.MILLISECONDS) || System.nanoTime() > deadline) {
                throw new IllegalStateException("quorate has not started: " + Files.readString(log));
            }
        }
        isServing = true;
    }

    boolean isAlive() {
        return process.isAlive();
    }

    /** Sends SIGTERM and waits. A controller that ignores it is killed, which fails the test. */
    void stop() throws InterruptedException {
        process.destroy();
        if (!process.waitFor(TIMEOUT_SECONDS, TimeUnit.SECONDS)) {
            process.destroyForcibly().waitFor();
        }
    }

    void awaitExit() {
        process.onExit().join();
    }
}
