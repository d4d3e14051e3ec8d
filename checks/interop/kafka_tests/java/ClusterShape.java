package quorate;

import java.util.Set;
import org.apache.kafka.common.test.api.Type;
import org.apache.kafka.server.common.MetadataVersion;

/** Limits the clusters of the tests to those that can have another controller. The rewritten classes call it. */
public final class ClusterShape {
    /** Tests use the metadata.version that is in development, which no release supports. */
    public static MetadataVersion released(MetadataVersion version) {
        return version.isProduction() ? version : MetadataVersion.latestProduction();
    }

    /** A node that is both broker and controller is one JVM, so a test for such nodes gets separate ones. */
    public static Set<Type> separate(Set<Type> types) {
        return Set.of(Type.KRAFT);
    }

    /** The same for an annotation, in which an empty list stands for the types of the class. */
    public static Type[] separate(Type[] types) {
        return types.length == 0 ? types : new Type[] {Type.KRAFT};
    }
}
