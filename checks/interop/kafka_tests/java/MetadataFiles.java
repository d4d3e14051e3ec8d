package quorate;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.OptionalInt;
import org.apache.kafka.common.metadata.BeginTransactionRecord;
import org.apache.kafka.common.metadata.EndTransactionRecord;
import org.apache.kafka.common.protocol.ApiMessage;
import org.apache.kafka.common.protocol.ByteBufferAccessor;
import org.apache.kafka.common.record.internal.MemoryRecords;
import org.apache.kafka.common.record.internal.RecordBatch;
import org.apache.kafka.image.MetadataDelta;
import org.apache.kafka.image.MetadataImage;
import org.apache.kafka.image.MetadataProvenance;
import org.apache.kafka.metadata.MetadataRecordSerde;
import org.apache.kafka.raft.LeaderAndEpoch;

/** Reads the state of a running controller from its files, with Kafka's own classes. */
final class MetadataFiles {
    private final Path directory;
    private MetadataImage image = MetadataImage.EMPTY;
    private long endOffset;

    MetadataFiles(String metadataLogDir) {
        directory = Path.of(metadataLogDir, "__cluster_metadata-0");
    }

    /** The metadata after all records in the log, also those that are not committed yet. */
    synchronized MetadataImage image() throws IOException {
        MetadataDelta delta = new MetadataDelta.Builder().setImage(image).build();
        for (Path segment : segments()) {
            // The iterator ends before a batch that is still being written.
            for (RecordBatch batch : MemoryRecords.readableRecords(ByteBuffer.wrap(Files.readAllBytes(segment))).batches()) {
                if (batch.baseOffset() >= endOffset) {
                    replay(batch, delta);
                    endOffset = batch.nextOffset();
                }
            }
        }
        image = delta.apply(new MetadataProvenance(endOffset - 1, 0, 0, true));
        return image;
    }

    private List<Path> segments() throws IOException {
        if (!Files.exists(directory)) {
            return List.of();
        }
        try (var files = Files.list(directory)) {
            return files.filter(file -> file.toString().endsWith(".log")).sorted().toList();
        }
    }

    private static void replay(RecordBatch batch, MetadataDelta delta) {
        if (batch.isControlBatch()) {
            return;
        }
        for (var record : batch) {
            ApiMessage message = MetadataRecordSerde.INSTANCE.read(new ByteBufferAccessor(record.value()), record.valueSize()).message();
            if (!(message instanceof BeginTransactionRecord || message instanceof EndTransactionRecord)) {
                delta.replay(message);
            }
        }
    }

    /** The leader that the controller has written to {@code quorum-state}. */
    LeaderAndEpoch leaderAndEpoch() throws IOException {
        Path file = directory.resolve("quorum-state");
        if (!Files.exists(file)) {
            return LeaderAndEpoch.UNKNOWN;
        }

        JsonNode state = new ObjectMapper().readTree(file.toFile());
        int leader = state.get("leaderId").asInt();
        return new LeaderAndEpoch(leader < 0 ? OptionalInt.empty() : OptionalInt.of(leader), state.get("leaderEpoch").asInt());
    }
}
