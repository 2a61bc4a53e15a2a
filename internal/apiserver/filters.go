package apiserver

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Bounds on a filters parameter. Each term for a name or ID is compiled as a regular
// expression.
const (
	maxFilterTerms = 256
	maxFilterTerm  = 1024 // bytes
)

// filters is the parsed query parameter of that name. An object matches if, for every
// key, it matches one of the terms; for label it must match all terms.
type filters map[string][]string

// parseFilters reads {"key":{"term":true}} or, from old clients, {"key":["term"]}. The
// empty string has no filters. Keys not in known are an error.
func parseFilters(param string, known ...string) (filters, error) {
	if param == "" {
		return nil, nil
	}
	f := filters{}
	var sets map[string]map[string]bool
	if err := json.Unmarshal([]byte(param), &sets); err == nil {
		for key, set := range sets {
			for term := range set {
				f[key] = append(f[key], term)
			}
		}
	} else if err := json.Unmarshal([]byte(param), &f); err != nil {
		return nil, invalid("invalid filter: %q is neither a map of sets nor a map of lists of strings", param)
	}
	terms := 0
	for key, list := range f {
		if !slices.Contains(known, key) {
			return nil, invalid("invalid filter '%s'", key)
		}
		for _, term := range list {
			if len(term) > maxFilterTerm {
				return nil, invalid("invalid filter '%s': the term has %d bytes, at most %d are allowed", key, len(term), maxFilterTerm)
			}
		}
		terms += len(list)
		if terms > maxFilterTerms {
			return nil, invalid("invalid filter: more than %d terms", maxFilterTerms)
		}
	}
	return f, nil
}

// exact reports whether one term of key is s, or key has no terms.
func (f filters) exact(key, s string) bool {
	return len(f[key]) == 0 || slices.Contains(f[key], s)
}

// some reports whether match is true for one term of key, or key has no terms.
func (f filters) some(key string, match func(term string) bool) bool {
	return len(f[key]) == 0 || slices.ContainsFunc(f[key], match)
}

// matcher returns a function that compares names or IDs with the terms of key as Docker
// does: a term may be equal to s, or be a regular expression that matches part of s.
// Terms that are not valid regular expressions match as plain text only. Without terms
// everything matches.
func (f filters) matcher(key string) (match func(s string) bool) {
	var exprs []*regexp.Regexp
	for _, term := range f[key] {
		if re, err := regexp.Compile(term); err == nil {
			exprs = append(exprs, re)
		}
	}
	return func(s string) bool {
		return f.exact(key, s) || slices.ContainsFunc(exprs, func(re *regexp.Regexp) bool { return re.MatchString(s) })
	}
}

// prefix reports whether s begins with one term of key, or key has no terms.
func (f filters) prefix(key, s string) bool {
	return len(f[key]) == 0 || slices.ContainsFunc(f[key], func(term string) bool {
		return strings.HasPrefix(s, term)
	})
}

// labels reports whether labels contains all terms of key, "name" or "name=value".
func (f filters) labels(key string, labels map[string]string) bool {
	return !slices.ContainsFunc(f[key], func(term string) bool {
		name, want, hasValue := strings.Cut(term, "=")
		value, ok := labels[name]
		differs := hasValue && value != want
		return !ok || differs
	})
}

// wantsLabels reports whether labels has all terms of "label", and not all of "label!".
func (f filters) wantsLabels(labels map[string]string) bool {
	excluded := len(f["label!"]) != 0 && f.labels("label!", labels)
	return f.labels("label", labels) && !excluded
}

// one returns the term of key. ok is false without a term. More than one term is an
// error.
func (f filters) one(key string) (term string, ok bool, err error) {
	switch list := f[key]; len(list) {
	case 0:
		return "", false, nil
	case 1:
		return list[0], true, nil
	default:
		return "", false, invalid("invalid filter: '%s' cannot be specified more than once", key)
	}
}

// until returns the time in the filter of that name, the zero time without one.
func (f filters) until(now time.Time) (t time.Time, err error) {
	s, ok, err := f.one("until")
	if err != nil || !ok {
		return t, err
	}
	if t, err = parseTime(s, now); err != nil {
		return t, invalid("invalid filter 'until': %w", err)
	}
	return t, nil
}

// pruneFilter reads the filters of a prune. match gets an object's labels and creation
// time.
func pruneFilter(param string, now time.Time) (match func(labels map[string]string, created time.Time) bool, err error) {
	f, err := parseFilters(param, "label", "label!", "until")
	if err != nil {
		return nil, err
	}
	until, err := f.until(now)
	return func(labels map[string]string, created time.Time) bool {
		tooNew := !until.IsZero() && created.After(until)
		return f.wantsLabels(labels) && !tooNew
	}, err
}

// parseTime reads a time as Docker's clients send it: a duration before now ("10m"),
// seconds since 1970 with an optional fraction, or RFC 3339 with or without time zone
// and time of day. The default time zone is the node's.
func parseTime(s string, now time.Time) (time.Time, error) {
	if d, err := time.ParseDuration(s); err == nil && s != "0" {
		return now.Add(-d), nil
	}
	sec, frac, _ := strings.Cut(s, ".")
	validFraction := frac == "" || isDigits(frac)
	if isDigits(sec) && validFraction {
		n, err := strconv.ParseInt(sec, 10, 64)
		if err != nil {
			return time.Time{}, fmt.Errorf("invalid time %q: %w", s, err)
		}
		nanos, _ := strconv.ParseInt((frac + "000000000")[:9], 10, 64) // nine digits are always valid
		return time.Unix(n, nanos), nil
	}
	for _, layout := range []string{time.RFC3339Nano, "2006-01-02T15:04:05", "2006-01-02T15:04", "2006-01-02T15", "2006-01-02Z07:00", time.DateOnly} {
		if t, err := time.ParseInLocation(layout, s, now.Location()); err == nil {
			return t, nil
		}
	}
	return time.Time{}, fmt.Errorf("invalid time %q: want a duration like 10m, a Unix timestamp, or RFC 3339", s)
}

func isDigits(s string) bool {
	return s != "" && strings.Trim(s, "0123456789") == ""
}
