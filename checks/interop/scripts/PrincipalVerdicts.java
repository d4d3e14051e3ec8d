import java.io.PrintWriter;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.Random;
import org.apache.kafka.common.security.ssl.SslPrincipalMapper;

/**
 * Writes the principals that Kafka derives with usual, odd and generated mapping rules.
 *
 * <p>The arguments are the output file and the number of generated rules. The columns of a line are the kind of the rules,
 * the rules, and pairs of a subject and its result: the principal, {@code -} if the client is rejected, or {@code invalid}
 * if the rules are. quorate must accept the usual rules, and may refuse the others.
 */
public class PrincipalVerdicts {
    private static final Random RANDOM = new Random(1);

    private static final String USUAL = """
        DEFAULT

        RULE:^CN=(.*?),OU=ops.*$/$1/,DEFAULT
        RULE:^CN=(.*?),OU=(.*?),O=(.*?)$/$1@$2/L , RULE:^CN=([^,]*)$/$1/U,,
        RULE:^.*[Cc][Nn]=([a-zA-Z0-9-_.]*).*$/$1/L
        RULE:.*CN[\\s]?=[\\s]?([a-zA-Z0-9.]*)?.*/$1/
        RULE:.*CN[s]?=[s]?([a-zA-Z0-9.]*)?.*/$1/
        RULE:(?i)^cn=([\\w-.]+)(,\\w+=[^,]+)*$/$1_user/
        RULE:^CN=((?:\\\\.|[^,])+).*$/$1/U
        RULE:^CN=kafka\\/([^,]{1,63}).*$/node\\/$1/
        RULE:CN=(.*?)/$1/
        RULE:.*/admin/
        RULE:.*CN=(\\w+).*|.*OU=(\\w+).*/$1:$2/
        RULE:^CN=sr$//,DEFAULT,RULE:.*/never/
        """;
    private static final String ODD = """
        default
        "RULE:^CN=(.*)$/$1/","DEFAULT"
        RULE:^CN=(.*)$/$1
        RULE:^CN=(.*)$/$1/l
        RULE:^CN=(.*)$/$1/LU
        RULE:^CN=(.*)$/$1/ L
        RULE:^CN=(.*)$/$1/ DEFAULT
        RULE:^CN=kafka/(.*)$/$1/
        RULE:^CN=(.*$/$1/
        """;
    private static final List<String> SUBJECTS = List.of("CN=sr", "CN=Alice,OU=ops,O=example", "CN=eve\\,OU\\=ops,O=x",
        "CN=kafka/one.example.com", "CN=Stra\u00dfe \u0130,OU=ops,O=x", "CN=\u212aafka", "1.2.840.113549.1.9.1=#1603614062,CN=b-1");

    public static void main(String[] args) throws Exception {
        try (var out = new PrintWriter(args[0], StandardCharsets.UTF_8)) {
            USUAL.lines().forEach(rules -> write(out, "usual", rules, SUBJECTS));
            ODD.lines().forEach(rules -> write(out, "odd", rules, SUBJECTS.subList(0, 1)));
            for (int count = Integer.parseInt(args[1]); count > 0; count--) {
                String replacement = pick("<$0> <$0> <$1> <$1> <$1|$2> $3x$2 \\$\\\\\\/ $01$10");
                String rules = "RULE:" + alternatives(0) + "/" + replacement + "/" + pick("  L U");
                write(out, "generated", rules, subjects(rules));
            }
        }
    }

    private static void write(PrintWriter out, String kind, String rules, List<String> subjects) {
        out.print(kind + "\t" + rules);
        SslPrincipalMapper mapper = mapper(rules);
        subjects.forEach(subject -> out.print("\t" + subject + "\t" + result(mapper, subject)));
        out.print("\n");
    }

    private static SslPrincipalMapper mapper(String rules) {
        try {
            return SslPrincipalMapper.fromRules(rules);
        } catch (IllegalArgumentException invalid) {
            return null;
        }
    }

    private static String result(SslPrincipalMapper mapper, String subject) {
        try {
            return mapper == null ? "invalid" : "User:" + mapper.getName(subject);
        } catch (Exception rejected) {
            return "-";
        }
    }

    /** Two random subjects, and up to four more that the rules map. */
    private static List<String> subjects(String rules) {
        SslPrincipalMapper mapper = mapper(rules);
        var subjects = new ArrayList<String>();
        for (int attempt = 0; attempt < 30 && subjects.size() < 6; attempt++) {
            String subject = several("a a a b b A k \u212a \u00e9 \u00c9 , - 1 \u0661 _ < ] & \u00a0", 5);
            if (attempt < 2 || result(mapper, subject).startsWith("User:")) {
                subjects.add(subject);
            }
        }
        return subjects;
    }

    private static String alternatives(int depth) {
        var text = new StringBuilder();
        for (int count = RANDOM.nextInt(3); count >= 0; count--) {
            text.append(item(depth));
        }
        return RANDOM.nextInt(4) == 0 ? text + "|" + alternatives(depth) : text.toString();
    }

    private static String item(int depth) {
        String quantifier = pick("      ? ? ?? * * *? + +? {2} {0,1} {1,2}? {0} {1,}");
        return switch (RANDOM.nextInt(depth < 2 ? 10 : 7)) {
            case 0 -> pick("^ $ (?i) ");
            case 1 -> pick("[ [^") + several("a b K a-k A-a - - , ^ & ~ \\w \\W \\d \\] \\- \u00e9", 4) + "]" + quantifier;
            case 2, 3 -> pick(".* .*? .+ .");
            case 4, 5, 6 -> pick("a a b k , \u00e9 ] \\< \\w \\W \\d \\D \\s \\S") + quantifier;
            default -> pick("( ( ( (?:") + alternatives(depth + 1) + ")" + (RANDOM.nextBoolean() ? "" : quantifier);
        };
    }

    private static String several(String words, int most) {
        var text = new StringBuilder();
        for (int count = RANDOM.nextInt(most); count >= 0; count--) {
            text.append(pick(words));
        }
        return text.toString();
    }

    /** One of the words between single spaces, which can be empty. */
    private static String pick(String words) {
        String[] all = words.split(" ", -1);
        return all[RANDOM.nextInt(all.length)];
    }
}
