package label

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// A Place is a kind of object with labels.
type Place uint8

// The places.
const (
	OnService   Place = iota
	OnTask            // the containers of a service
	OnContainer       // one without a service
	OnNetwork
)

// A Label is an entry of the table. It prints as its key.
type Label struct {
	Key    string  // if it ends with a dot, ports follow
	Places []Place // where it has an effect

	// For the manual, in Markdown. Page is relative to docs/reference.
	Values, Default, Help, Page string

	check func(labels map[string]string) error // nil for a list
}

func (l *Label) String() string { return l.Key }

// IsSet reports whether an object has the label, with any value.
func (l *Label) IsSet(labels map[string]string) bool {
	_, ok := labels[l.Key]
	return ok
}

// table has all labels, in the order of their declarations.
var table []*Label

func declare(l Label) *Label {
	table = append(table, &l)
	return &l
}

// CheckValues returns an error that names each of an object's labels whose value is invalid. It does not check lists,
// and passes the values in excused, which may be nil.
func CheckValues(place Place, labels, excused map[string]string) error {
	var errs []error
	for _, l := range table {
		isExcused := l.IsSet(excused) && excused[l.Key] == labels[l.Key]
		if l.check != nil && slices.Contains(l.Places, place) && !isExcused {
			errs = append(errs, l.check(labels))
		}
	}
	return errors.Join(errs...)
}

// A Typed label has one value of type T.
type Typed[T any] struct {
	*Label
	byDefault T
	parse     func(text string) (T, error)
}

func typed[T any](byDefault T, l Label, parse func(string) (T, error)) Typed[T] {
	t := Typed[T]{declare(l), byDefault, parse}
	t.check = func(labels map[string]string) error {
		_, err := t.Parse(labels)
		return err
	}
	return t
}

// Parse returns the label's value in the first set of labels that has the label. Without the label, and with an error,
// it returns the default.
func (t Typed[T]) Parse(sets ...map[string]string) (T, error) {
	i := slices.IndexFunc(sets, t.IsSet)
	if i < 0 {
		return t.byDefault, nil
	}
	value, err := t.parse(sets[i][t.Key])
	if err != nil {
		return t.byDefault, err
	}
	return value, nil
}

// Of returns the label's value, or the default. An invalid value counts as the default: ovnd refuses such values, but
// Docker's managers and earlier releases may have accepted them.
func (t Typed[T]) Of(labels map[string]string) T {
	value, _ := t.Parse(labels)
	return value
}

func normalize(text string) string { return strings.ToLower(strings.TrimSpace(text)) }

func boolean(byDefault bool, l Label) Typed[bool] {
	l.Values, l.Default = "`true`, `false`", fmt.Sprintf("`%t`", byDefault)
	return typed(byDefault, l, func(text string) (bool, error) {
		switch normalize(text) {
		case "true", "yes", "on", "1":
			return true, nil
		case "false", "no", "off", "0":
			return false, nil
		}
		return false, fmt.Errorf("label %s=%q: want true or false", l.Key, text)
	})
}

func duration(limit time.Duration, l Label) Typed[time.Duration] {
	l.Values = fmt.Sprintf("`0s` to `%.0fm`", limit.Minutes())
	return typed(0, l, func(text string) (time.Duration, error) {
		d, err := time.ParseDuration(normalize(text))
		if err != nil || d < 0 || d > limit {
			return 0, fmt.Errorf("label %s=%q: want a duration with a unit, such as 20s, from 0s to %.0fm", l.Key, text, limit.Minutes())
		}
		return d, nil
	})
}

// An option is one value of a choice. If its word is empty, messages and the manual do not show it.
type option[T any] struct {
	word  string
	value T
}

// choice declares a label whose value is one of some words, in any case.
func choice[T comparable](byDefault T, options []option[T], l Label) Typed[T] {
	return oneOf(byDefault, options, l, normalize, "label %s=%q: want %s")
}

// exactChoice is like choice, but refuses other spellings, because nodes of 0.12 would not understand them.
func exactChoice[T comparable](byDefault T, options []option[T], l Label) Typed[T] {
	asWritten := func(text string) string { return text }
	return oneOf(byDefault, options, l, asWritten, "label %s=%s: want %s")
}

func oneOf[T comparable](byDefault T, options []option[T], l Label, wordOf func(string) string, refusal string) Typed[T] {
	want := describe(&l, byDefault, options)
	return typed(byDefault, l, func(text string) (T, error) {
		if i := slices.IndexFunc(options, func(o option[T]) bool { return o.word == wordOf(text) }); i >= 0 {
			return options[i].value, nil
		}
		return byDefault, fmt.Errorf(refusal, l.Key, text, want)
	})
}

// describe fills in the manual's columns of a choice, and returns its words as an error lists them.
func describe[T comparable](l *Label, byDefault T, options []option[T]) string {
	var words []string
	for _, o := range options {
		if o.word == "" {
			continue
		}
		words = append(words, o.word)
		if o.value == byDefault {
			l.Default = "`" + o.word + "`"
		}
	}
	l.Values = "`" + strings.Join(words, "`, `") + "`"
	last := len(words) - 1
	if last == 0 {
		return words[0] + ", or leave the label out"
	}
	return strings.Join(words[:last], ", ") + " or " + words[last]
}

// HostIPKey returns the key of [HostIP] for a published port. 0 stands for the ports whose number the node chooses.
func HostIPKey(published uint16, protocol string) string {
	if protocol == "" || protocol == "tcp" {
		return fmt.Sprint(HostIP.Key, published)
	}
	return fmt.Sprintf("%s%d/%s", HostIP, published, protocol)
}

// ParseHostIPs returns the addresses in a value of [HostIP], such as "127.0.0.1,::1".
func ParseHostIPs(list string) (addrs []netip.Addr, err error) {
	for text := range strings.SplitSeq(list, ",") {
		addr, err := netip.ParseAddr(strings.Trim(text, " []"))
		if err != nil {
			return nil, fmt.Errorf("%q is not an IP address such as 127.0.0.1", text)
		}
		if addr = addr.Unmap(); !slices.Contains(addrs, addr) {
			addrs = append(addrs, addr)
		}
	}
	return addrs, nil
}
