// Package tokentext finds invitations and join tokens in text as people paste and save it, and keeps them
// out of messages. It imports little, because package tokenarg needs it early.
package tokentext

import (
	"errors"
	"strings"
	"unicode"
)

// A token begins with one of these prefixes, in any case.
const (
	InvitationPrefix = "OVNDINV-"
	SwarmPrefix      = "SWMTKN-"
)

const (
	// Hidden replaces a token in arguments and messages.
	Hidden = "(hidden)"
	// maxLen is more than the length of an invitation with the most and longest addresses.
	maxLen = 8 << 10
	// minSecret is the least number of characters after the prefix. It tells a token from a name such as "swmtkn-worker".
	minSecret = 32
)

// Errors of [Find].
var (
	ErrNone    = errors.New("it has no token")
	ErrSeveral = errors.New("it has several tokens: keep one")
)

// A Match is a token that was found in text.
type Match struct {
	// Token is spelled as ovnd prints it.
	Token string
	// Complete is false if the token is cut off, mistyped or of an unknown version. Token is then only
	// the part up to the first space.
	Complete bool
	// Manager is the address that follows a complete token, as in "ovnd up --join TOKEN HOST:PORT", or "".
	Manager string
}

// Find returns the token in text. It ignores the surrounding text, such as quotes or the rest of a command,
// and joins the parts of a wrapped token. Errors do not quote the text.
func Find(text string) (Match, error) {
	text = normalize(text)
	var best Match
	for start := index(text); start >= 0; {
		before, rest := text[:start], text[start:]
		text, start = rest, -1
		if next := index(rest[1:]); next >= 0 {
			start = 1 + next
			rest = rest[:start]
		}
		m := match(before, rest)
		switch {
		case m.Complete && best.Complete && m.Token != best.Token:
			return Match{}, ErrSeveral
		case best.Token == "", m.Complete && !best.Complete:
			best = m
		}
	}
	if best.Token == "" {
		return Match{}, ErrNone
	}
	return best, nil
}

// normalize undoes what editors and encodings do to ASCII text. Dropping NULs and invalid bytes decodes
// UTF-16, also after a shell has dropped the NULs.
func normalize(text string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case r == 0, r == unicode.ReplacementChar, unicode.Is(unicode.Cf, r): // Cf has the byte order mark
			return -1
		case unicode.Is(unicode.Dash, r):
			return '-'
		}
		return r
	}, text)
}

// index returns the offset of the first prefix in text, or -1.
func index(text string) int {
	for i := range len(text) {
		if prefixOf(text[i:]) != "" {
			return i
		}
	}
	return -1
}

// prefixOf returns the prefix with which text begins, or "".
func prefixOf(text string) string {
	for _, prefix := range []string{InvitationPrefix, SwarmPrefix} {
		if len(text) >= len(prefix) && strings.EqualFold(text[:len(prefix)], prefix) {
			return prefix
		}
	}
	return ""
}

func inToken(r rune) bool {
	if r > unicode.MaxASCII {
		return false
	}
	return r == '-' || unicode.IsLetter(r) || unicode.IsDigit(r)
}

// cutWord returns the first run of a token's characters in text, and the text after it.
func cutWord(text string) (word, rest string) {
	text = strings.TrimLeftFunc(text, func(r rune) bool { return !inToken(r) })
	rest = strings.TrimLeftFunc(text, inToken)
	return text[:len(text)-len(rest)], rest
}

// match reads the token with which text begins. It appends words until the token is complete.
func match(before, text string) Match {
	prefix := prefixOf(text)
	word, rest := cutWord(text)
	first := prefix + strings.ToLower(word[len(prefix):])
	for token := first; word != "" && len(token) <= maxLen; token += strings.ToLower(word) {
		if isComplete(token) {
			return Match{Token: token, Complete: true, Manager: managerAfter(before, rest)}
		}
		word, rest = cutWord(rest)
	}
	return Match{Token: first}
}

// isComplete reports whether an invitation has the right checksum, or a join token the right length.
func isComplete(token string) bool {
	if strings.HasPrefix(token, InvitationPrefix) {
		_, err := DecodeInvitation(token)
		return err == nil
	}
	// SwarmKit's tokens end in a digest and a secret, both in base 36.
	const digestLen, secretLen = 50, 25
	parts := strings.Split(token, "-")
	return len(parts) >= 4 && len(parts[len(parts)-2]) == digestLen && len(parts[len(parts)-1]) == secretLen
}

// managerAfter returns the word after a token if the token is part of a join command and the word can be
// an address. On a later line it needs a port, to tell it from prose.
func managerAfter(before, after string) string {
	flag := strings.TrimRightFunc(before, func(r rune) bool { return !inToken(r) })
	if !strings.HasSuffix(flag, "-join") && !strings.HasSuffix(flag, "-token") {
		return ""
	}
	after = strings.TrimLeft(after, `"'`)
	rest := strings.TrimLeftFunc(after, func(r rune) bool { return unicode.IsSpace(r) || r == '\\' })
	gap := after[:len(after)-len(rest)]
	tail := strings.TrimLeftFunc(rest, func(r rune) bool { return inToken(r) || strings.ContainsRune("._:%[]", r) })
	word := strings.TrimRight(rest[:len(rest)-len(tail)], ".:")
	isNextLine := strings.ContainsAny(gap, "\r\n") && !strings.Contains(word, ":")
	if gap == "" || strings.HasPrefix(word, "-") || isNextLine {
		return ""
	}
	return word
}

// Contains reports whether text has a token, or a part that is long enough to be secret.
func Contains(text string) bool {
	text = normalize(text)
	m, err := Find(text)
	return m.Complete || errors.Is(err, ErrSeveral) || Redact(text) != text
}

// Redact replaces the tokens in a message with [Hidden].
func Redact(text string) string {
	var b strings.Builder
	for start := index(text); start >= 0; start = index(text) {
		b.WriteString(text[:start])
		word, rest := cutWord(text[start:])
		if len(word)-len(prefixOf(word)) >= minSecret {
			word = Hidden
		}
		b.WriteString(word)
		text = rest
	}
	return b.String() + text
}
