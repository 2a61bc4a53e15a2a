package printable

import (
	"io"
	"reflect"
	"strings"
	"unicode"
)

// harmless returns "?" for a character that controls a terminal or reorders its text, and for invalid UTF-8.
func harmless(r rune) rune {
	if r == unicode.ReplacementChar || unicode.In(r, unicode.Cc, unicode.Bidi_Control, unicode.Zl, unicode.Zp) {
		return '?'
	}
	return r
}

// Line returns s as one cell of a table: with a space for each line break and tab, and "?" for other
// control characters.
func Line(s string) string {
	return strings.Map(func(r rune) rune {
		if r == '\n' || r == '\t' {
			return ' '
		}
		return harmless(r)
	}, s)
}

// Lines is like Line, but keeps line breaks and tabs.
func Lines(s string) string {
	return strings.Map(func(r rune) rune {
		if r == '\n' || r == '\t' {
			return r
		}
		return harmless(r)
	}, strings.ReplaceAll(s, "\r\n", "\n"))
}

// A Writer filters text through Lines. A write must not end in the middle of a character.
type Writer struct{ W io.Writer }

func (w Writer) Write(p []byte) (int, error) {
	if _, err := io.WriteString(w.W, Lines(string(p))); err != nil {
		return 0, err
	}
	return len(p), nil
}

// Fields applies Line to all exported strings in a value, also in its slices and maps. The caller must own
// everything that the value points to, without cycles or interfaces.
func Fields[T any](value *T) { clean(reflect.ValueOf(value)) }

func clean(v reflect.Value) {
	switch v.Kind() {
	case reflect.String:
		v.SetString(Line(v.String()))
	case reflect.Pointer:
		clean(v.Elem())
	case reflect.Struct:
		for _, field := range v.Fields() {
			if field.CanSet() {
				clean(field)
			}
		}
	case reflect.Slice, reflect.Array:
		for i := range v.Len() {
			clean(v.Index(i))
		}
	case reflect.Map:
		if v.Len() == 0 {
			return
		}
		cleaned := reflect.MakeMapWithSize(v.Type(), v.Len())
		for key, value := range v.Seq2() {
			cleaned.SetMapIndex(cleanCopy(key), cleanCopy(value))
		}
		v.Set(cleaned)
	default:
	}
}

func cleanCopy(v reflect.Value) reflect.Value {
	c := reflect.New(v.Type()).Elem()
	c.Set(v)
	clean(c)
	return c
}
