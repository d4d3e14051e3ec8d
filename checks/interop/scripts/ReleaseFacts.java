import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.util.HexFormat;

import com.fasterxml.jackson.core.json.JsonWriteFeature;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import org.apache.kafka.common.protocol.ApiKeys;
import org.apache.kafka.common.protocol.ApiMessage;
import org.apache.kafka.common.protocol.ByteBufferAccessor;
import org.apache.kafka.common.protocol.ObjectSerializationCache;
import org.apache.kafka.server.common.Feature;
import org.apache.kafka.server.common.MetadataVersion;

/**
 * Prints one JSON object with a release's feature levels, its header versions, and its encoding of
 * some messages. Each line of the input has a message's class, its version and its bytes in hex.
 */
public class ReleaseFacts {
    public static void main(String[] args) throws Exception {
        var mapper = new ObjectMapper();
        var facts = mapper.createObjectNode();

        var features = facts.putObject("features");
        features.putArray(MetadataVersion.FEATURE_NAME)
            .add(MetadataVersion.MINIMUM_VERSION.featureLevel())
            .add(MetadataVersion.latestProduction().featureLevel());
        for (var feature : Feature.PRODUCTION_FEATURES) {
            features.putArray(feature.featureName()).add(feature.minimumProduction()).add(feature.latestProduction());
        }

        var headers = facts.putArray("headers");
        for (var api : ApiKeys.values()) {
            if (api.oldestVersion() <= api.latestVersion()) {
                headers.add(headerVersions(api));
            }
        }

        var vectors = facts.putArray("vectors");
        for (var line : new BufferedReader(new InputStreamReader(System.in)).lines().toList()) {
            var words = line.split(" ", 3);
            encodeAgain(words[0], Short.parseShort(words[1]), HexFormat.of().parseHex(words[2]), vectors.addObject());
        }
        System.out.println(mapper.writer().with(JsonWriteFeature.ESCAPE_NON_ASCII).writeValueAsString(facts));
    }

    static String headerVersions(ApiKeys api) {
        var line = new StringBuilder(api.id + " " + api.name + " " + api.oldestVersion());
        for (short version = api.oldestVersion(); version <= api.latestVersion(); version++) {
            line.append(" " + api.requestHeaderVersion(version) + "/" + api.responseHeaderVersion(version));
        }
        return line.toString();
    }

    /** The input only supplies the values. The vector has the bytes that Kafka writes for them. */
    static void encodeAgain(String name, short version, byte[] input, ObjectNode vector) throws Exception {
        var type = Class.forName(name);
        var message = (ApiMessage) type.getConstructor().newInstance();
        message.read(new ByteBufferAccessor(ByteBuffer.wrap(input)), version);

        var cache = new ObjectSerializationCache();
        var output = ByteBuffer.allocate(message.size(cache, version));
        message.write(new ByteBufferAccessor(output), cache, version);

        var toJson = Class.forName(name + "JsonConverter").getMethod("write", type, short.class);
        vector.set("json", (JsonNode) toJson.invoke(null, message, version));
        vector.put("hex", HexFormat.of().formatHex(output.array()));
    }
}
