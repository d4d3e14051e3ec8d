package quorate;

import java.lang.reflect.Modifier;
import java.util.Map;
import java.util.concurrent.Callable;
import org.mockito.MockMakers;
import org.mockito.Mockito;
import org.mockito.invocation.InvocationOnMock;
import org.mockito.stubbing.Answer;

/** Stand-ins for the objects inside Kafka's controller that tests use. */
final class Stubs {
    /** An object with only these methods. Any other fails the test, so that none passes on an invented value. */
    static <T> T of(Class<T> type, Map<String, Answer<?>> methods) {
        Answer<Object> dispatch = (InvocationOnMock call) -> {
            String name = call.getMethod().getName();
            if (name.equals("toString")) {
                return "quorate's " + type.getSimpleName();
            }
            if (!methods.containsKey(name)) {
                throw needsJvm(type.getSimpleName() + "." + name);
            }
            return methods.get(name).answer(call);
        };

        // The inline maker slows down all objects of a class, so only final classes get it.
        String maker = Modifier.isFinal(type.getModifiers()) ? MockMakers.INLINE : MockMakers.SUBCLASS;
        return Mockito.mock(type, Mockito.withSettings().mockMaker(maker).stubOnly().defaultAnswer(dispatch));
    }

    static UnsupportedOperationException needsJvm(String what) {
        return new UnsupportedOperationException("needs the controller in this JVM: " + what);
    }

    /** Runs code with checked exceptions in a method of Kafka's that declares none. */
    static <T> T unchecked(Callable<T> code) {
        try {
            return code.call();
        } catch (RuntimeException error) {
            throw error;
        } catch (Exception error) {
            throw new RuntimeException(error);
        }
    }
}
