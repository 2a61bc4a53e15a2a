package cli

import (
	"fmt"
	"strings"
	"unicode/utf8"
)

// CheckEnvFile returns warnings of values that Docker's parser takes literally, although Compose and shells
// do not. It returns an error for a file that the parser would misread or refuse.
func CheckEnvFile(path string) (warnings []string, err error) {
	data, ok := PeekFile(path)
	if !ok {
		return nil, nil
	}
	return LintEnvFile(path, data)
}

// CheckEnvText checks the encoding and the line ends of an env file, in Docker's format or in Compose's.
func CheckEnvText(path string, data []byte) (warnings []string, err error) {
	text := string(data)
	switch {
	case IsUTF16(data):
		return nil, fmt.Errorf("%s is not UTF-8 text, perhaps UTF-16: save it as UTF-8", path)
	case strings.Contains(strings.TrimRight(text, "\r\n"), "\r") && !strings.Contains(strings.TrimRight(text, "\r\n"), "\n"):
		return nil, fmt.Errorf("%s: its lines end in CR alone, so the whole file counts as one line: save it with LF or CRLF", path)
	}
	for i, line := range strings.Split(text, "\n") {
		switch {
		case !utf8.ValidString(line):
			return warnings, fmt.Errorf("%s:%d: this is not UTF-8 text: save the file as UTF-8", path, i+1)
		case strings.Contains(strings.TrimSuffix(line, "\r"), "\r"):
			warnings = append(warnings, fmt.Sprintf("%s:%d: a CR alone does not end the line: save the file with LF or CRLF", path, i+1))
		}
	}
	return warnings, nil
}

// LintEnvFile is CheckEnvFile for the contents of a file. No message has a value, which may be a
// password.
func LintEnvFile(path string, data []byte) (warnings []string, err error) {
	if warnings, err = CheckEnvText(path, data); err != nil {
		return warnings, err
	}
	for i, line := range strings.Split(strings.TrimPrefix(string(data), "\ufeff"), "\n") {
		line = strings.TrimLeft(strings.TrimSuffix(line, "\r"), " \t")
		name, value, _ := strings.Cut(line, "=")
		switch {
		case strings.TrimSpace(line) == "" || line[0] == '#' || strings.Contains(line, "\r"):
		case name == "" || strings.ContainsAny(name, " \t"):
			return warnings, fmt.Errorf(`%s:%d: want NAME=VALUE on one line, without "export" and without blanks before "="`, path, i+1)
		case literalPart(value) != "":
			warnings = append(warnings, fmt.Sprintf("%s:%d: the value of %s includes %s", path, i+1, name, literalPart(value)))
		}
	}
	return warnings, nil
}

// literalPart names a part of a value that Compose would remove or replace, with the remedy. It
// returns "" if there is none.
func literalPart(value string) string {
	switch {
	case strings.HasPrefix(value, `"`), strings.HasPrefix(value, "'"):
		return "the quotes: remove them unless they are part of the value"
	case strings.Contains(value, " #"), strings.Contains(value, "\t#"):
		return `the "#" and the text after it: put a comment on its own line`
	case strings.TrimSpace(value) != value:
		return "blanks at its start or end: remove them unless they are part of the value"
	case strings.Contains(value, "${"):
		return `"${...}" as it stands: variables are not replaced in this file`
	}
	return ""
}
