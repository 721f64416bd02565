// Has Aiven's plugin write the golden objects into the current directory. Its class path is that of harness/aiven.py and Kafka 4.4.

import io.aiven.kafka.tieredstorage.RemoteStorageManager;
import java.nio.ByteBuffer;
import java.nio.file.*;
import java.util.*;
import org.apache.kafka.common.*;
import org.apache.kafka.server.log.remote.storage.*;

public class Upload {
    public static void main(String[] args) throws Exception {
        Path work = Files.createTempDirectory("upload");
        StringBuilder text = new StringBuilder();
        for (int i = 0; i < 3600; i++) text.append(i).append(' ');
        for (String kind : List.of("plain", "zstd", "aes", "zstd-aes")) {
            RemoteStorageManager plugin = new RemoteStorageManager();
            plugin.configure(Map.of(
                "storage.backend.class", "io.aiven.kafka.tieredstorage.storage.filesystem.FileSystemStorage",
                "storage.root", work.toString(), "chunk.size", "8192",
                "compression.enabled", kind.contains("zstd"), "encryption.enabled", kind.contains("aes"),
                "encryption.key.pair.id", "first", "encryption.key.pairs", "first",
                "encryption.key.pairs.first.public.key.file", "public.pem", "encryption.key.pairs.first.private.key.file", "private.pem"));
            var id = new RemoteLogSegmentId(new TopicIdPartition(new Uuid(0, 1000), 7, "a-b"), new Uuid(0, 2000));
            plugin.copyLogSegmentData(
                new RemoteLogSegmentMetadata(id, 100, 199, 1234, 4, 5678, text.length(), Map.of(2, 100L, 10, 150L)),
                new LogSegmentData(
                    Files.writeString(work.resolve("log"), text), Files.writeString(work.resolve("offsets"), ""),
                    Files.writeString(work.resolve("times"), "times"),
                    Optional.of(Files.writeString(work.resolve("aborts"), "aborts")).filter(file -> kind.contains("aes")),
                    Files.writeString(work.resolve("producers"), "producers"), ByteBuffer.wrap("epochs".getBytes())));
            for (String suffix : List.of(".log", ".indexes", ".rsm-manifest")) {
                Path object = work.resolve("a-b-AAAAAAAAAAAAAAAAAAAD6A/7/00000000000000000100-AAAAAAAAAAAAAAAAAAAH0A" + suffix);
                Files.move(object, Path.of(kind + suffix), StandardCopyOption.REPLACE_EXISTING);
            }
        }
        System.exit(0);
    }
}
