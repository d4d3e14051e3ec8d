"""Values for configuration keys: mostly valid ones, and nearly valid ones."""

import re

BLANKS = [
    " ",
    "\t",
    "\n",
    "\r",
    "\0",
    "\x0b",
    "\x1c",
    "\x1f",
    "\x7f",
    "\x85",
    "\xa0",
    "\u1680",
    "\u2003",
    "\u2028",
    "\u3000",
    "\ufeff",
]
WIDTHS = {"short": 15, "int": 31, "long": 63}
NUMBERS = [0, 1, 2, -1, -2, 10, 100, 1000, 4096, 86_400_000]
ODD_NUMBERS = [
    "",
    "+{}",
    "-{}",
    "0{}",
    "{}.0",
    "{}.",
    "{}e0",
    "{}E1",
    "0x{}",
    "{}L",
    "{}_0",
    "{},0",
    "- {}",
    "+-{}",
    "{} 0",
    "--{}",
    "++{}",
]
ODD_DOUBLES = [
    "NaN", "nan", "Infinity", "-Infinity", "+Infinity", "inf", "1e400", "-1e400", "1e-400", "0x1p-1", "0x.8p0", "0x1", ".5",
    "5.", ".", "1d", "0.5D", "0.5f", "0.5F", "0.5L", "-0.0", "1e", "1e+0", "e1", "0,5", "0.5.", "+.5", "1E-1", "0.99999999999999999999",
]  # fmt: skip
DIGITS = {"arabic": 0x0660, "devanagari": 0x0966, "full width": 0xFF10, "mathematical": 0x1D7CE}
DURATIONS = [
    "P1D", "PT1S", "PT0S", "P0D", "-PT1S", "PT-1S", "P-1D", "PT1H30M", "P1DT1H", "P1M", "P1Y", "P1W", "PT1.5S", "PT.5S", "PT1.S",
    "PT0.000000001S", "PT0.0000000001S", "pt1s", "P1dt1h", "P1DT", "PT", "P", "", "+PT1S", "PT+1S", "P106751991167300D",
    "P106751991167301D", "PT9223372036854775807S", "PT9223372036854775808S", "PT2562047788015215H", "PT2562047788015216H", "PT1,5S",
    "PT1M1H", "PT-0.5S", "-PT-1S", "PT153722867280912930M", "PT153722867280912931M", "1D", "PT1s ", " PT1S", "PT\u0661S",
]  # fmt: skip
PATTERNS = [
    ".*", "app.*", "app**", "a++", "a?+", "a{2}", "a{2,1}", "a{,2}", "a{2,}", "a{", "a}", "{a", "[a-z]", "[z-a]", "[a", "a]", "[]a]", "[^]a]",
    "[a-\\d]", "[\\d-a]", "[a&&b]", "[a&&[^b]]", "[a-z&&[def]]", "[[a]b]", "[&&a]", "[a&&]", "(a", "a)", "(?:a)", "(?i)a", "(?z)a", "(?<n>a)",
    "(?P<n>a)", "(?<n>a)\\k<n>", "\\k<n>", "(?<1>a)", "(?<n>a)(?<n>b)", "\\1", "(a)\\1", "(a)\\2", "(?=a)", "(?!a)", "(?<=a)", "(?<!a)", "(?<=a*)b",
    "(?<=a{1,3})b", "(?>a)", "\\p{L}", "\\p{Greek}", "\\p{IsGreek}", "\\p{InGreek}", "\\p{Lower}", "\\p{IsLatin}", "\\p{javaLowerCase}", "\\pL", "\\pX",
    "\\p{", "\\p{sc=Latin}", "\\p{script=latin}", "\\p{blk=BasicLatin}", "\\p{gc=Lu}", "\\P{Lu}", "\\Q.*\\E", "\\Qa", "\\E", "a\\", "\\x41", "\\x4",
    "\\x{41}", "\\x{110000}", "\\u0041", "\\u41", "\\0101", "\\08", "\\0", "\\cA", "\\c", "\\N{LATIN SMALL LETTER A}", "\\N{nothing}", "\\h", "\\H", "\\v",
    "\\V", "\\R", "\\X", "\\b{g}", "\\b", "\\B", "\\A", "\\z", "\\Z", "\\G", "\\y", "\\g", "\\i", "\\l", "\\_", "\\-", "\\ ", "\\<", "*a", "+a", "?a", "a|*",
    "|", "()", "", "^*", "$+", "(?)", "(?i", "(?i:a)", "(?-i)a", "(?im-s:a)", "(?^i)a", "a{99999999999}", "a{2147483647}", "a{2147483648}",
    "(?#c)a", "[[:alpha:]]", "[\\p{L}&&[^\\p{Lu}]]", "[a-]", "[-a]", "[a-b-c]", "[\\w-]", "[\\w-z]", "[a\\]b]", "[\\b]", "[^]", "[]", "é+", "\U0001f600+",
]  # fmt: skip
SOFTWARE = ["apache-kafka-java", "^apache.*$", "1\\.2", "127.0.0.1"]


class Values:
    """Generates values for keys."""

    def __init__(self, rng):
        self.rng = rng

    def for_key(self, key):
        """A value for the key: valid, at a limit, or malformed."""
        special = getattr(self, "_" + key.name.replace(".", "_"), None)
        value = special() if special else getattr(self, "_" + key.type, self._string)(key)
        return self.with_blank(value)

    def with_blank(self, value):
        """The value, sometimes with a blank at an end or in the middle."""
        if self.rng.random() > 0.12:
            return value
        blank = self.rng.choice(BLANKS)
        return self.rng.choice(
            [value + blank, blank + value, blank + value + blank, value[:1] + blank + value[1:], blank]
        )

    def number(self, type_name, valid):
        """A number as text, often near a limit."""
        limits = [int(found) for found in re.findall(r"-?\d+", valid or "")]
        width = WIDTHS.get(type_name, 31)
        limits += [1 << width, -(1 << width)] if self.rng.random() < 0.2 else []
        if limits and self.rng.random() < 0.6:
            number = self.rng.choice(limits) + self.rng.choice([-1, 0, 0, 1])
        else:
            number = self.rng.choice(NUMBERS)
        if self.rng.random() < 0.75:
            return str(number)
        if self.rng.random() < 0.05:
            return str(number).zfill(self.rng.choice([256, 257]))
        if self.rng.random() < 0.3:
            zero = self.rng.choice(list(DIGITS.values()))
            return "".join(chr(zero + int(digit)) if digit.isdigit() else digit for digit in str(number))
        return self.rng.choice(ODD_NUMBERS).format(number)

    def _int(self, key):
        return self.number(key.type, key.valid)

    _long = _short = _int

    def _double(self, key):
        return self.rng.choice(ODD_DOUBLES) if self.rng.random() < 0.5 else self._int(key)

    def _boolean(self, _):
        return self.rng.choice(
            ["true", "false", "true", "false", "TRUE", "False", "tRuE", "yes", "1", "", "truе", "null", "t"]
        )

    def _string(self, key):
        members = self._members(key)
        word = self.rng.choice(members) if members else self.rng.choice(["", "a", "a,b", "a=b", "é", "§", key.default])
        return self._misspell(word)

    _class = _string

    def _password(self, _):
        return self.rng.choice(["secret", "", "se=cr,et", "é", "[hidden]"])

    def _list(self, key):
        members = self._members(key) or ["a", "b", "c"]
        words = [self.rng.choice(members) for _ in range(self.rng.choice([0, 1, 1, 2, 2, 3]))]
        if self.rng.random() < 0.2:
            words.insert(self.rng.randint(0, len(words)), self.rng.choice(["", " ", "none", "\xa0", "-1"]))
        words = [self._misspell(word) if self.rng.random() < 0.2 else word for word in words]
        return self.rng.choice([",", ",", ",", ", ", " ,", " , ", ",\t", ";", ",\xa0"]).join(words)

    def _members(self, key):
        found = re.fullmatch(r"\[(.*)\]", key.valid or "")
        return [word.strip() for word in found[1].split(",")] if found and "..." not in key.valid else []

    def _misspell(self, word):
        if self.rng.random() < 0.8:
            return word
        return self.rng.choice(
            [word.upper(), word.lower(), word.capitalize(), word + "x", word[:-1], f'"{word}"', word.replace("i", "ı")]
        )

    # -- keys with a format of their own ------------------------------------------------------
    def _share_auto_offset_reset(self):
        word = self.rng.choice(
            ["earliest", "latest", "by_duration", "by_duration:", "BY_DURATION:", "none", "Earliest"]
        )
        return word + self.rng.choice(DURATIONS) if ":" in word or self.rng.random() < 0.05 else word

    def _streams_assignor_name(self):
        return self._misspell(self.rng.choice(["sticky", "sticky", "range", ""]))

    def _errors_deadletterqueue_topic_name(self):
        return self.rng.choice(["dlq.a", "a", "_a", "__a", "__", "", "a b"])

    def _match(self):
        names = [
            "client_id",
            "client_instance_id",
            "client_software_name",
            "client_software_version",
            "client_source_address",
            "client_source_port",
        ]
        parts = []
        for _ in range(self.rng.choice([1, 1, 1, 2, 3])):
            name = (
                self.rng.choice(names)
                if self.rng.random() < 0.9
                else self.rng.choice(["", "client", "CLIENT_ID", " client_id", "client_id "])
            )
            equals = "=" if self.rng.random() < 0.95 else self.rng.choice(["", "==", " = ", ":"])
            parts.append(name + equals + self.rng.choice(PATTERNS if self.rng.random() < 0.8 else SOFTWARE))
        return self.rng.choice([",", ",", ", "]).join(parts)

    def _metrics(self):
        names = [
            "org.apache.kafka.producer.",
            "org.apache.kafka.consumer.fetch",
            "*",
            "",
            " ",
            "a",
            "a",
            "é",
            "org.apache.kafka.*",
        ]
        return self.rng.choice([",", ", "]).join(self.rng.choice(names) for _ in range(self.rng.choice([0, 1, 2, 3])))

    def _leader_replication_throttled_replicas(self):
        def pair():
            return f"{self.number('int', '[0,...]')}:{self.number('int', '[0,...]')}"

        odd = [
            "",
            "*",
            "none",
            "*,*",
            "0:1,",
            ",0:1",
            "0:1,*",
            "0",
            "0:1:2",
            ":",
            "0:",
            ":1",
            "0 : 1",
            "*:*",
            "0:1, 1:2",
            "all",
        ]
        return (
            self.rng.choice(odd)
            if self.rng.random() < 0.5
            else ",".join(pair() for _ in range(self.rng.choice([1, 1, 2, 3])))
        )

    _follower_replication_throttled_replicas = _leader_replication_throttled_replicas
