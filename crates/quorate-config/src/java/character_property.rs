//! The names of character properties in Java patterns.

/// The names for `\p{In…}`, in upper case, one a line.
const UNICODE_BLOCKS: &str = include_str!("unicode-blocks.txt");

/// The names for `\p{Is…}`, in upper case, one a line.
const UNICODE_SCRIPTS: &str = include_str!("unicode-scripts.txt");

/// General categories, POSIX classes and methods of `java.lang.Character`, as in `\p{…}`.
const CHARACTER_PROPERTIES: &str = "
    ASCII Alnum Alpha Blank C Cc Cf Cn Cntrl Co Cs Digit Graph L L1 LC LD Ll Lm Lo Lower Lt
    Lu M Mc Me Mn N Nd Nl No P Pc Pd Pe Pf Pi Po Print Ps Punct S Sc Sk Sm So Space Upper
    XDigit Z Zl Zp Zs all javaAlphabetic javaDefined javaDigit javaISOControl
    javaIdentifierIgnorable javaIdeographic javaJavaIdentifierPart javaJavaIdentifierStart
    javaLetter javaLetterOrDigit javaLowerCase javaMirrored javaSpaceChar javaTitleCase
    javaUnicodeIdentifierPart javaUnicodeIdentifierStart javaUpperCase javaWhitespace
";

/// POSIX classes. After `(?U)` their case does not matter in `\p{…}`.
const POSIX_CLASSES: &str = "
    ALNUM ALPHA BLANK CNTRL DIGIT GRAPH LOWER PRINT PUNCT SPACE UPPER XDIGIT
";

/// Binary properties of Unicode. Their case does not matter in `\p{Is…}`, nor that of POSIX
/// classes.
const BINARY_PROPERTIES: &str = "
    ALPHABETIC ASSIGNED CONTROL HEXDIGIT HEX_DIGIT IDEOGRAPHIC JOINCONTROL JOIN_CONTROL
    LETTER LOWERCASE NONCHARACTERCODEPOINT NONCHARACTER_CODE_POINT PUNCTUATION TITLECASE
    UPPERCASE WHITESPACE WHITE_SPACE WORD
";

/// Whether `\p{name}` is valid. `unicode_classes` is the flag `U`.
pub(super) fn is_character_property(name: &str, unicode_classes: bool) -> bool {
    let is_listed = |list: &str, name: &str| list.split_whitespace().any(|listed| listed == name);
    let is_listed_in_upper_case = |list: &str, name: &str| is_listed(list, &name.to_uppercase());
    let is_block = |name: &str| {
        let name = name.to_uppercase();
        UNICODE_BLOCKS.lines().any(|block| block == name)
    };

    if let Some((kind, name)) = name.split_once('=') {
        match kind.to_lowercase().as_str() {
            "sc" | "script" => is_listed_in_upper_case(UNICODE_SCRIPTS, name),
            "blk" | "block" => is_block(name),
            "gc" | "general_category" => is_listed(CHARACTER_PROPERTIES, name),
            _ => false,
        }
    } else if let Some(name) = name.strip_prefix("In") {
        is_block(name)
    } else if let Some(name) = name.strip_prefix("Is") {
        let lists = [POSIX_CLASSES, BINARY_PROPERTIES, UNICODE_SCRIPTS];
        lists.iter().any(|list| is_listed_in_upper_case(list, name))
            || is_listed(CHARACTER_PROPERTIES, name)
    } else {
        is_listed(CHARACTER_PROPERTIES, name)
            || unicode_classes && is_listed_in_upper_case(POSIX_CLASSES, name)
    }
}
