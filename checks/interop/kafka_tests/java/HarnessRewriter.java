package quorate;

import static net.bytebuddy.jar.asm.Opcodes.ALOAD;
import static net.bytebuddy.jar.asm.Opcodes.ARETURN;
import static net.bytebuddy.jar.asm.Opcodes.ASM9;
import static net.bytebuddy.jar.asm.Opcodes.INVOKESTATIC;
import static net.bytebuddy.jar.asm.Opcodes.INVOKEVIRTUAL;
import static net.bytebuddy.jar.asm.Opcodes.NEW;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.function.BiFunction;
import net.bytebuddy.jar.asm.ClassReader;
import net.bytebuddy.jar.asm.ClassVisitor;
import net.bytebuddy.jar.asm.ClassWriter;
import net.bytebuddy.jar.asm.MethodVisitor;

/**
 * Writes changed copies of six classes of Kafka. No test is among them.
 *
 * <ul>
 *   <li>{@code for-quorate}: the two test harnesses create a {@link QuorateController} in place of Kafka's.
 *   <li>{@code for-both}: with either kind of controller, the shape of a cluster passes through {@link ClusterShape},
 *       and the admin client loses no call when it closes.
 * </ul>
 */
public final class HarnessRewriter {
    private static final String METADATA_VERSION = "org/apache/kafka/server/common/MetadataVersion";
    private static final String TEST_KIT = "org/apache/kafka/common/test/";
    private static final String ADMIN_THREAD = "org/apache/kafka/clients/admin/KafkaAdminClient$AdminClientRunnable";
    private static final String KAFKA_CONTROLLER = "kafka/server/ControllerServer";
    private static final String QUORATE_CONTROLLER = "quorate/QuorateController";

    /** The argument is the directory to write to. */
    public static void main(String[] arguments) throws IOException {
        Path forQuorate = Path.of(arguments[0], "for-quorate");
        rewrite(forQuorate, "kafka/server/QuorumTestHarness", (name, method) -> replaceController(method));
        rewrite(forQuorate, TEST_KIT + "KafkaClusterTestKit$Builder", (name, method) -> replaceController(method));

        Path forBoth = Path.of(arguments[0], "for-both");
        rewrite(forBoth, METADATA_VERSION, (name, method) -> switch (name) {
            case "latestTesting" -> filterResult(method, "released", METADATA_VERSION);
            default -> method;
        });
        rewrite(forBoth, TEST_KIT + "api/ClusterConfig", (name, method) -> switch (name) {
            case "metadataVersion" -> filterResult(method, "released", METADATA_VERSION);
            case "clusterTypes" -> filterResult(method, "separate", "java/util/Set");
            default -> method;
        });
        rewrite(forBoth, TEST_KIT + "junit/ClusterTestExtensions", (name, method) -> filterAnnotatedTypes(method));
        rewrite(forBoth, ADMIN_THREAD, (name, method) -> switch (name) {
            case "threadShouldExit" -> takeNewCallsFirst(method);
            default -> method;
        });
    }

    private static void rewrite(Path directory, String className, BiFunction<String, MethodVisitor, MethodVisitor> change)
            throws IOException {
        // After a change in Kafka, the tests must not pass with its own controller unnoticed.
        byte[] rewritten = copy(className, change);
        if (Arrays.equals(rewritten, copy(className, (name, method) -> method))) {
            throw new IllegalStateException("found nothing to change in " + className);
        }

        Path file = directory.resolve(className + ".class");
        Files.createDirectories(file.getParent());
        Files.write(file, rewritten);
    }

    private static byte[] copy(String className, BiFunction<String, MethodVisitor, MethodVisitor> change) throws IOException {
        var writer = new ClassWriter(ClassWriter.COMPUTE_MAXS);
        var changer = new ClassVisitor(ASM9, writer) {
            @Override
            public MethodVisitor visitMethod(int access, String name, String type, String signature, String[] thrown) {
                return change.apply(name, super.visitMethod(access, name, type, signature, thrown));
            }
        };
        new ClassReader(className).accept(changer, 0);
        return writer.toByteArray();
    }

    /** Changes {@code new ControllerServer(…)} to {@code new QuorateController(…)}. */
    private static MethodVisitor replaceController(MethodVisitor method) {
        return new MethodVisitor(ASM9, method) {
            @Override
            public void visitTypeInsn(int opcode, String type) {
                boolean isAllocation = opcode == NEW && type.equals(KAFKA_CONTROLLER);
                super.visitTypeInsn(opcode, isAllocation ? QUORATE_CONTROLLER : type);
            }

            @Override
            public void visitMethodInsn(int opcode, String owner, String name, String type, boolean isInterface) {
                boolean isConstructor = name.equals("<init>") && owner.equals(KAFKA_CONTROLLER);
                super.visitMethodInsn(opcode, isConstructor ? QUORATE_CONTROLLER : owner, name, type, isInterface);
            }
        };
    }

    /** Changes {@code return x} to {@code return ClusterShape.filter(x)}. */
    private static MethodVisitor filterResult(MethodVisitor method, String filter, String resultClass) {
        return new MethodVisitor(ASM9, method) {
            @Override
            public void visitInsn(int opcode) {
                if (opcode == ARETURN) {
                    callFilter(method, filter, "L" + resultClass + ";");
                }
                super.visitInsn(opcode);
            }
        };
    }

    /** Changes {@code annotation.types()} to {@code ClusterShape.separate(annotation.types())}. */
    private static MethodVisitor filterAnnotatedTypes(MethodVisitor method) {
        return new MethodVisitor(ASM9, method) {
            @Override
            public void visitMethodInsn(int opcode, String owner, String name, String type, boolean isInterface) {
                super.visitMethodInsn(opcode, owner, name, type, isInterface);
                if (name.equals("types")) {
                    callFilter(method, "separate", "[L" + TEST_KIT + "api/Type;");
                }
            }
        };
    }

    /**
     * Begins the method with {@code drainNewCalls()}.
     *
     * <p>The admin client's thread takes the new calls, then checks whether the client closes, and exits if it has no call.
     * A call that is made between the two steps, just before {@code close()}, is never sent. Many tests close their client
     * without reading the result, and would then wait in vain for their change.
     */
    private static MethodVisitor takeNewCallsFirst(MethodVisitor method) {
        return new MethodVisitor(ASM9, method) {
            @Override
            public void visitCode() {
                super.visitCode();
                super.visitVarInsn(ALOAD, 0);
                super.visitMethodInsn(INVOKEVIRTUAL, ADMIN_THREAD, "drainNewCalls", "()V", false);
            }
        };
    }

    private static void callFilter(MethodVisitor method, String filter, String type) {
        method.visitMethodInsn(INVOKESTATIC, "quorate/ClusterShape", filter, "(" + type + ")" + type, false);
    }
}
