package builds

import (
	"bytes"
	"cmp"
	"encoding/csv"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
)

// A bakeFile has the targets of bake, in buildx's format for JSON.
type bakeFile struct {
	Group  map[string]bakeGroup  `json:"group"`
	Target map[string]attributes `json:"target"`
}

type bakeGroup struct {
	Targets []string `json:"targets"`
}

// attributes are the keys of a bakeTarget, while files are merged.
type attributes map[string]any

// with returns the attributes with those of a later file. Maps such as args are merged, and other values replaced.
func (a attributes) with(later attributes) attributes {
	merged := make(attributes)
	maps.Copy(merged, a)
	for key, value := range later {
		if entries, isMap := value.(map[string]any); isMap {
			old, _ := a[key].(map[string]any)
			value = map[string]any(attributes(old).with(entries))
		}
		if value != nil {
			merged[key] = value
		}
	}
	return merged
}

func (f *bakeFile) merge(later *bakeFile) {
	maps.Copy(f.Group, later.Group)
	for name, target := range later.Target {
		f.Target[name] = f.Target[name].with(target)
	}
}

// complete applies the key inherits, and the values of --set.
func (f *bakeFile) complete(overrides []string) error {
	var changes []override
	for _, text := range overrides {
		o, err := parseOverride(text)
		if err == nil && len(f.matching(o.pattern)) == 0 {
			err = fmt.Errorf("no target matches %q", o.pattern)
		}
		if err != nil {
			return fmt.Errorf("--set %s: %w", text, err)
		}
		changes = append(changes, o)
	}
	done := make(map[string]bool)
	for _, name := range slices.Sorted(maps.Keys(f.Target)) {
		if err := f.inherit(name, changes, done); err != nil {
			return err
		}
	}
	return nil
}

// inherit completes one target after its parents. done is false for the targets that wait for it.
func (f *bakeFile) inherit(name string, changes []override, done map[string]bool) error {
	switch isDone, begun := done[name]; {
	case isDone:
		return nil
	case begun:
		return fmt.Errorf("target %s inherits from itself", name)
	case f.Target[name] == nil:
		return fmt.Errorf("inherits: there is no target %s", name)
	}
	done[name] = false
	var target attributes
	parents, _ := f.Target[name]["inherits"].([]any)
	for _, parent := range parents {
		if err := f.inherit(textOf(parent), changes, done); err != nil {
			return err
		}
		target = target.with(f.Target[textOf(parent)])
	}
	if target = target.with(f.Target[name]); parents != nil {
		delete(target, "inherits")
	}
	changed := make(map[string]bool)
	for _, o := range changes {
		if isMatch(o.pattern, name) {
			target, changed[o.key] = o.apply(target, changed[o.key]), true
		}
	}
	f.Target[name], done[name] = target, true
	return nil
}

// An override is a value of --set: PATTERN.KEY[.ENTRY]=VALUE, or += to add to a list.
type override struct {
	pattern, key, entry, value string
	adds                       bool
}

func parseOverride(text string) (o override, err error) {
	left, value, hasValue := strings.Cut(text, "=")
	left, o.adds = strings.CutSuffix(left, "+")
	o.pattern, o.key, _ = strings.Cut(left, ".")
	o.key, o.entry, _ = strings.Cut(o.key, ".")
	o.key, o.value = cmp.Or(map[string]string{"platform": "platforms", "secrets": "secret"}[o.key], o.key), value
	if o.key == "" || !hasValue {
		return o, errors.New("want PATTERN.KEY=VALUE, such as *.args.NAME=VALUE")
	}
	return o, nil
}

// matching returns the names of the targets that match a pattern, in order.
func (f *bakeFile) matching(pattern string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(f.Target)), func(name string) bool { return !isMatch(pattern, name) })
}

func isMatch(pattern, target string) bool {
	ok, _ := path.Match(pattern, target) // an invalid one matches nothing
	return ok
}

// listKeys are the attributes that have several values.
var listKeys = strings.Fields("attest cache-from cache-to entitlements no-cache-filter output platforms secret ssh tags ulimits")

// apply returns a changed target. A key that is repeated adds to its list.
func (o override) apply(target attributes, isRepeated bool) attributes {
	var value any = o.value
	switch on, err := strconv.ParseBool(o.value); {
	case o.entry != "":
		value = map[string]any{o.entry: o.value}
	case slices.Contains(listKeys, o.key):
		list, _ := target[o.key].([]any)
		if !o.adds && !isRepeated {
			list = nil
		}
		value = append(slices.Clip(list), o.value)
	case err == nil && slices.Contains([]string{"pull", "no-cache", "load", "push"}, o.key):
		value = on
	}
	return target.with(attributes{o.key: value})
}

// targetsOf returns the targets that groups, targets and patterns stand for.
func (f *bakeFile) targetsOf(names []string, seen map[string]bool) (targets []string, err error) {
	for _, name := range names {
		switch group, isGroup := f.Group[name]; {
		case isGroup && !seen[name]:
			seen[name] = true
			members, err := f.targetsOf(group.Targets, seen)
			if err != nil {
				return nil, err
			}
			targets = append(targets, members...)
		case f.Target[name] != nil:
			targets = append(targets, name)
		case !isGroup:
			matches := f.matching(name)
			if len(matches) == 0 {
				return nil, fmt.Errorf("there is no target or group %q: the targets are %q", name, slices.Sorted(maps.Keys(f.Target)))
			}
			targets = append(targets, matches...)
		}
	}
	return targets, nil
}

// isContext reports whether a target is a context of another.
func (f *bakeFile) isContext(name string) bool {
	for _, target := range f.Target {
		contexts, _ := target["contexts"].(map[string]any)
		for _, source := range contexts {
			if source == TargetContext+name {
				return true
			}
		}
	}
	return false
}

// print writes a file that builds the named targets by default.
func (f *bakeFile) print(w io.Writer, names []string) error {
	shown := bakeFile{Group: map[string]bakeGroup{"default": {names}}, Target: maps.Clone(f.Target)}
	maps.DeleteFunc(shown.Target, func(name string, _ attributes) bool { return !slices.Contains(names, name) && !f.isContext(name) })
	out := json.NewEncoder(w)
	out.SetIndent("", "  ")
	return out.Encode(shown)
}

// decode returns a target. It refuses keys that ovnd does not know.
func (f *bakeFile) decode(name string) (t bakeTarget, err error) {
	for _, key := range slices.Sorted(maps.Keys(f.Target[name])) {
		text, _ := json.Marshal(attributes{key: withTexts(f.Target[name][key])}) // it came from JSON
		in := json.NewDecoder(bytes.NewReader(text))
		if in.DisallowUnknownFields(); in.Decode(&t) != nil {
			err = fmt.Errorf("ovnd does not know %s: leave it out, or %s", text, convertBakeFile)
		}
	}
	return t, err
}

// withTexts turns the entries of a list or map into strings. A list loses its empty ones.
func withTexts(value any) any {
	switch entries := value.(type) {
	case []any:
		var list []string
		for _, entry := range entries {
			if entry != "" {
				list = append(list, textOf(entry))
			}
		}
		return list
	case map[string]any:
		texts := make(map[string]string)
		for key, entry := range entries {
			texts[key] = textOf(entry)
		}
		return texts
	}
	return value
}

// textOf returns a value of JSON as a flag would have it. An object becomes KEY=VALUE,KEY=VALUE.
func textOf(value any) string {
	switch v := value.(type) {
	case float64:
		return strconv.FormatFloat(v, 'f', -1, 64)
	case map[string]any:
		var line strings.Builder
		_ = csv.NewWriter(&line).WriteAll([][]string{pairs(withTexts(v).(map[string]string))}) // a Builder takes everything
		return strings.TrimSuffix(line.String(), "\n")
	}
	return fmt.Sprint(value)
}
