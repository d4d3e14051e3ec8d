package quorate;

import com.fasterxml.jackson.databind.node.JsonNodeFactory;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.PrintStream;
import java.nio.file.Path;
import java.util.Scanner;
import org.junit.platform.engine.FilterResult;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.LauncherDiscoveryRequest;
import org.junit.platform.launcher.PostDiscoveryFilter;
import org.junit.platform.launcher.TagFilter;
import org.junit.platform.launcher.TestExecutionListener;
import org.junit.platform.launcher.TestIdentifier;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;

/**
 * Runs test classes with JUnit.
 *
 * <p>Each line of the input has a class, a pattern for the names of its methods, and a directory for the files of
 * controllers, separated by tabs. The output has a line of JSON for each test, and an empty line after each class.
 */
public final class Runner implements TestExecutionListener {
    private static volatile String currentClass;

    private final PrintStream results;
    private final Path directory;
    private long startedAtNanos = System.nanoTime();

    private Runner(PrintStream results, Path directory) {
        this.results = results;
        this.directory = directory;
    }

    public static void main(String[] arguments) {
        // Tests print too.
        PrintStream results = System.out;
        System.setOut(System.err);

        // No JVM or controller stays behind if the caller is killed.
        ProcessHandle.current().parent().ifPresent(caller -> caller.onExit().thenRun(Runner::halt));

        var input = new Scanner(System.in);
        while (input.hasNextLine()) {
            String[] fields = input.nextLine().split("\t");
            currentClass = fields[0];
            var runner = new Runner(results, Path.of(fields[2]));
            try {
                LauncherFactory.create().execute(request(currentClass, fields[1]), runner);
            } catch (RuntimeException | LinkageError error) {
                runner.report(currentClass, TestExecutionResult.failed(error));
            }
            results.println();
        }
        halt();
    }

    private static void halt() {
        ProcessHandle.current().descendants().forEach(ProcessHandle::destroyForcibly);
        Runtime.getRuntime().halt(0);
    }

    static String currentClass() {
        return currentClass;
    }

    private static LauncherDiscoveryRequest request(String className, String methodPattern) {
        PostDiscoveryFilter byMethod = test -> FilterResult.includedIf(
                !(test.getSource().orElse(null) instanceof MethodSource method)
                        || method.getMethodName().matches(methodPattern));

        // Kafka's build has the same extensions, and leaves out the tests that it has marked as flaky.
        return LauncherDiscoveryRequestBuilder.request()
                .selectors(DiscoverySelectors.selectClass(className))
                .filters(byMethod, TagFilter.excludeTags("flaky"))
                .configurationParameter("junit.jupiter.extensions.autodetection.enabled", "true")
                .configurationParameter("junit.jupiter.execution.timeout.default", "3m")
                .build();
    }

    @Override
    public void executionStarted(TestIdentifier test) {
        if (test.isTest()) {
            System.err.println("=== " + name(test));
            startedAtNanos = System.nanoTime();
            ControllerProcess.beginTest(directory.resolve(name(test).replaceFirst(".*#", "")));
        }
    }

    /** A class or a parameterized method is reported only if it fails or is skipped as a whole. */
    @Override
    public void executionFinished(TestIdentifier test, TestExecutionResult result) {
        if (test.isTest() || result.getStatus() != TestExecutionResult.Status.SUCCESSFUL) {
            report(name(test), result);
        }
    }

    @Override
    public void executionSkipped(TestIdentifier test, String reason) {
        startedAtNanos = System.nanoTime();
        report(name(test), TestExecutionResult.aborted(null));
    }

    private void report(String test, TestExecutionResult result) {
        ObjectNode line = JsonNodeFactory.instance.objectNode()
                .put("test", test)
                .put("status", result.getStatus().name())
                .put("message", result.getThrowable().map(Runner::describe).orElse(""))
                .put("seconds", (System.nanoTime() - startedAtNanos) / 1e9)
                .put("has_started_quorate", ControllerProcess.hasStarted());

        // A test can pass although its controller has crashed at the end.
        ControllerProcess.endTest().ifPresent(failure -> line.put("status", "FAILED").put("message", failure));

        result.getThrowable().ifPresent(Throwable::printStackTrace);
        results.println(line);
    }

    /** {@code CLASS#METHOD}, followed by {@code [2]} for the second run of a method with parameters. */
    private String name(TestIdentifier test) {
        if (!(test.getSource().orElse(null) instanceof MethodSource method)) {
            return currentClass;
        }
        String segment = test.getUniqueIdObject().getLastSegment().getValue();
        String run = segment.startsWith("#") ? "[" + segment.substring(1) + "]" : "";
        return currentClass + "#" + method.getMethodName() + run;
    }

    private static String describe(Throwable error) {
        Throwable cause = error.getCause();
        return cause == null ? error.toString() : error + "; caused by " + describe(cause);
    }
}
