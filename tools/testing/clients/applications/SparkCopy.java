import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.streaming.Trigger;

/** Copies the topic `numbers` to text files: BOOTSTRAP CHECKPOINTS OUTPUT. Spark's file sink is exactly-once, and its Kafka sink is not. */
public class SparkCopy {
    public static void main(String[] args) throws Exception {
        SparkSession.builder()
            .master("local[2]")
            .config("spark.driver.host", "127.0.0.1")
            .config("spark.ui.enabled", "false")
            .getOrCreate()
            .readStream()
            .format("kafka")
            .option("kafka.bootstrap.servers", args[0])
            .option("subscribe", "numbers")
            .option("startingOffsets", "earliest")
            .load()
            .selectExpr("CAST(value AS STRING)")
            .writeStream()
            .format("text")
            .option("checkpointLocation", args[1])
            .trigger(Trigger.ProcessingTime(1000))
            .start(args[2])
            .awaitTermination();
    }
}
