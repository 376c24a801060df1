//! The syntax of nginx's configuration files.

use std::iter::Peekable;
use std::str::Chars;

/// Maximum number of nested blocks.
const DEPTH_MAX: usize = 8;

/// A name with its arguments and, unless it ends with a semicolon, its block.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Directive {
    pub(super) line: usize,
    pub(super) name: String,
    pub(super) arguments: Vec<String>,
    pub(super) block: Option<Vec<Self>>,
}

/// Parses directives. An error starts with its line.
pub(super) fn parse(text: &str) -> Result<Vec<Directive>, String> {
    let mut parser = Parser { characters: text.chars().peekable(), line: 1 };
    parser.block(0).map_err(|why| format!("line {}: {why}", parser.line))
}

struct Parser<'a> {
    characters: Peekable<Chars<'a>>,
    line: usize,
}

impl Parser<'_> {
    fn block(&mut self, depth: usize) -> Result<Vec<Directive>, String> {
        let (mut directives, mut words, mut line) = (Vec::new(), Vec::<String>::new(), 0);
        loop {
            self.skip_space();
            let block = match self.characters.next_if(|next| matches!(next, ';' | '{' | '}')) {
                None if self.characters.peek().is_some() => {
                    line = if words.is_empty() { self.line } else { line };
                    words.push(self.word()?);
                    continue;
                }
                end @ (None | Some('}')) => {
                    return match (words.first(), end.is_some(), depth > 0) {
                        (Some(name), ..) => {
                            self.line = line;
                            Err(format!("{name:.64} lacks its semicolon"))
                        }
                        (None, true, false) => Err("unexpected }".into()),
                        (None, false, true) => Err("a block lacks its }".into()),
                        (None, ..) => Ok(directives),
                    };
                }
                Some(_) if words.is_empty() => return Err("expected a directive".into()),
                Some(';') => None,
                // What follows is in another language.
                Some(_) if words[0].ends_with("_block") => {
                    return Err(format!("{:.64} is not available", words[0]));
                }
                Some(_) if depth == DEPTH_MAX => return Err("too many nested blocks".into()),
                Some(_) => Some(self.block(depth + 1)?),
            };
            let name = words.remove(0);
            directives.push(Directive { line, name, arguments: std::mem::take(&mut words), block });
        }
    }

    fn advance(&mut self) -> Option<char> {
        let next = self.characters.next();
        self.line += usize::from(next == Some('\n'));
        next
    }

    /// Skips white space and comments.
    fn skip_space(&mut self) {
        let mut is_comment = false;
        while let Some(next) = self.characters.peek() {
            is_comment = (is_comment || *next == '#') && *next != '\n';
            if !is_comment && !next.is_ascii_whitespace() {
                return;
            }
            self.advance();
        }
    }

    fn word(&mut self) -> Result<String, String> {
        let quote = self.characters.next_if(|next| matches!(next, '"' | '\''));
        let mut word = String::new();
        loop {
            let ends_word = |next: &char| {
                next.is_ascii_whitespace() || *next == ';' || (*next == '{' && !word.ends_with('$'))
            };
            if quote.is_none() && self.characters.peek().is_none_or(ends_word) {
                return Ok(word);
            }
            match self.advance().ok_or("a quotation does not end")? {
                next if Some(next) == quote => return Ok(word),
                '\\' => match self.advance() {
                    Some(escaped @ ('"' | '\'' | '\\')) => word.push(escaped),
                    Some('n') => word.push('\n'),
                    Some('r') => word.push('\r'),
                    Some('t') => word.push('\t'),
                    other => word.extend(['\\'].into_iter().chain(other)),
                },
                next => word.push(next),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_split_as_nginx_does() {
        let parsed = parse("# a; {\nif ($a ~ \"^x{2}\\.\\\"\") {\n  set $b ${a}#c;\n}").unwrap();
        let [Directive { line: 2, arguments, block: Some(inner), .. }] = &parsed[..] else {
            panic!("{parsed:?}")
        };
        assert_eq!(arguments, &["($a", "~", "^x{2}\\.\"", ")"]);
        assert_eq!(
            (inner[0].line, &inner[0].arguments[..]),
            (3, &["$b".into(), "${a}#c".into()][..])
        );
    }

    #[test]
    fn errors_name_their_line() {
        for (text, error) in [
            ("a;\nb c\n\n", "line 2: b lacks its semicolon"),
            ("a;\n}\nserver {", "line 2: unexpected }"),
            ("a {\nb;", "line 2: a block lacks its }"),
            ("a 'b;", "line 1: a quotation does not end"),
            ("\n\naccess_by_lua_block { x = '}' }", "line 3: access_by_lua_block is not available"),
            (&"a {".repeat(100), "line 1: too many nested blocks"),
        ] {
            assert_eq!(parse(text), Err(error.to_owned()));
        }
    }
}
