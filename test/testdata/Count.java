// Count computes and checks the clock until the file "go" exists.
import java.nio.file.*;
import java.util.*;

public class Count {
    public static void main(String[] args) throws Exception {
        Files.writeString(Path.of("java.ready"), "");
        long last = System.nanoTime();
        while (!Files.exists(Path.of("go"))) {
            var list = new ArrayList<Integer>();
            for (int i = 0; i < 10000; i++) list.add(i);
            if (list.parallelStream().mapToLong(i -> i).sum() != 49995000) throw new Error("wrong sum");
            long now = System.nanoTime();
            if (now < last) throw new Error("time went back");
            last = now;
            Thread.sleep((long) (1000 * Double.parseDouble(System.getenv("PAUSE"))));
        }
        System.out.println("right");
    }
}
