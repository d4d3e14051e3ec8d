import java.io.*;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.*;
import java.util.regex.*;

/**
 * Writes the results of Java for `java-17.txt`.
 *
 * `java JavaVerdicts.java < java-17.txt` keeps the kind and the text of each line and computes the result
 * again. `java JavaVerdicts.java SEED COUNT` generates random lines; a test run with JAVA_VERDICTS set to a
 * file of them compares these as well. Control characters are written as symbols, such as U+2400.
 */
public class JavaVerdicts {
    static final Pattern COMMA = Pattern.compile("\\s*,\\s*");

    static String verdict(String kind, String text) {
        try {
            switch (kind) {
                case "int": return "" + Integer.parseInt(text.trim());
                case "long": return "" + Long.parseLong(text.trim());
                case "double": return "" + Double.parseDouble(text.trim());
                case "boolean":
                    String trimmed = text.trim();
                    return trimmed.equalsIgnoreCase("true") ? "true" : trimmed.equalsIgnoreCase("false") ? "false" : "-";
                case "list": return text.isBlank() && text.trim().isEmpty() ? "[]" : Arrays.toString(COMMA.split(text.trim(), -1));
                case "duration":
                    Duration duration = Duration.parse(text);
                    return duration.getSeconds() + " " + duration.getNano();
                case "pattern":
                    Pattern.compile(text);
                    return "ok";
                default: throw new IllegalStateException(kind);
            }
        } catch (IllegalArgumentException | java.time.DateTimeException | ArithmeticException e) {
            return "-";
        }
    }

    static String shown(String text) {
        StringBuilder shown = new StringBuilder();
        text.chars().forEach(c -> shown.append((char) (c < 32 ? c + 0x2400 : c)));
        return shown.toString();
    }

    static String meant(String text) {
        StringBuilder meant = new StringBuilder();
        text.chars().forEach(c -> meant.append((char) (c >= 0x2400 && c < 0x2420 ? c - 0x2400 : c)));
        return meant.toString();
    }

    static final Map<String, String> PARTS = new TreeMap<>(Map.of(
        "number", "0 1 7 9 00 12 2147483647 2147483648 9223372036854775807 9223372036854775808 + - + - . e E e5 E-3 d f D F x 0x 0x1 0x1p p3 p-3 p a F NaN Infinity inf nan ١ ٣ ７ 𝟗 _ , 0.1 1e308 1e-320",
        "boolean", "true TRUE false False fal ſe t r u e yes 1",
        "list", "a b , , , , a␋ ␜ *",
        "duration", "P P P T T PT PT D H M S 1 2 9 0 1D 2H 3M 4S 5.5S 5,5S .5S 7.S + - + - 106751991167300 9223372036854775807S 2562047788015215H 1.123456789S 1.1234567891S p d t W Y",
        "pattern", "a b c 1 2 0 . * + ? * + ^ $ | ( ) ( ) (?: ) [ ] [ ] [^ - - && & { } {2} {2,} {3,2} , : < > # \\\\ \\d \\w \\v \\V \\b \\b{g} \\R \\Q \\E \\n \\07 \\0477 \\x41 \\x{41} \\x \\u0041 \\uD83D\\uDE00 \\cA \\k<n> (?<n> (?<m> \\1 \\pL \\pX \\p{L} \\p{Greek} \\p{IsGreek} \\p{InGreek} \\p{IsAlphabetic} \\p{Alpha} \\p{alpha} (?i) (?x) (?-x) (?U) (?d) (?i-s: (?P<n> (?! (?= (?> \\. \\- \\] \\[ \\& \\# \\_ \\y é € 😀 ␊ - ] [ & | a-z z-a \\d-a a-\\d a- {"));

    static void madeUp(Random random, int count, PrintStream out) {
        String[] kinds = {"int", "long", "double", "boolean", "list", "duration", "pattern", "pattern"};
        String blanks = " ␉␊␀␜\u0085\u00a0\u2003\u3000";
        for (int line = 0; line < count; line++) {
            String kind = kinds[random.nextInt(kinds.length)];
            String[] parts = PARTS.getOrDefault(kind, PARTS.get("number")).split(" ");
            StringBuilder text = new StringBuilder();
            for (int length = 1 + random.nextInt(kind.equals("pattern") ? 9 : 4); length > 0; length--) {
                boolean isBlank = random.nextInt(kind.equals("duration") ? 99 : 9) == 0;
                text.append(isBlank ? "" + blanks.charAt(random.nextInt(blanks.length())) : parts[random.nextInt(parts.length)]);
            }
            line(kind, text.toString(), out);
        }
    }

    static void line(String kind, String text, PrintStream out) {
        out.println(kind + "\t" + text + "\t" + shown(verdict(kind, meant(text))));
    }

    public static void main(String[] args) throws Exception {
        PrintStream out = new PrintStream(new BufferedOutputStream(new FileOutputStream(FileDescriptor.out)), false, "UTF-8");
        if (args.length == 2) {
            madeUp(new Random(Long.parseLong(args[0])), Integer.parseInt(args[1]), out);
        } else {
            BufferedReader in = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
            for (String line = in.readLine(); line != null; line = in.readLine()) {
                String[] fields = line.split("\t", 3);
                line(fields[0], fields[1], out);
            }
        }
        out.flush();
    }
}
