package container

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
)

func TestParseSetpriv(t *testing.T) {
	for _, c := range []struct{ args, user, command string }{
		{"--reuid=redis --regid=redis --clear-groups cmd -x", "redis:redis", "cmd -x"},
		{"--reuid 999 --init-groups -- cmd", "999", "cmd"},
		{"--no-new-privs --inh-caps -all cmd", "", "cmd"},
	} {
		s, err := parseSetpriv(strings.Fields(c.args))
		if err != nil || s.user != c.user || strings.Join(s.command, " ") != c.command {
			t.Errorf("%s: %+v, %v", c.args, s, err)
		}
	}
	if _, err := parseSetpriv([]string{"--reuid"}); err == nil {
		t.Error("an option without its value")
	}
}

func TestParseSu(t *testing.T) {
	for args, want := range map[string]string{
		"app -c id":                          "c=id [app]",
		"- -s/bin/ash app":                   "l= s=/bin/ash [app]",
		"-pc id app name":                    "c=id p= [app name]",
		"--login --command=a=b --shell sh x": "c=a=b l= s=sh [x]",
		"-u app -- ls -l":                    "u=app [ls -l]",
		"app -c":                             "option -c needs a value",
		"--fly app":                          `unrecognized option "--fly"`,
		"-x":                                 "invalid option -- 'x'",
	} {
		o, err := parseSu(strings.Fields(args))
		var got string
		for _, letter := range slices.Sorted(maps.Keys(o.values)) {
			got += fmt.Sprintf("%c=%s ", letter, o.values[letter])
		}
		got += fmt.Sprint(o.operands)
		if err != nil {
			got = err.Error()
		}
		if got != want {
			t.Errorf("su %s: %s, want %s", args, got, want)
		}
	}
}

func FuzzParseSu(f *testing.F) {
	f.Add("- -lc id --shell=sh app -- x")
	f.Fuzz(func(t *testing.T, text string) {
		args := strings.Split(text, " ")
		if o, err := parseSu(args); err == nil && len(o.operands) > len(args) {
			t.Errorf("%q gives the operands %q", text, o.operands)
		}
	})
}
