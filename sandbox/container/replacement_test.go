package container

import (
	"strings"
	"testing"
)

func TestParseSetpriv(t *testing.T) {
	for _, c := range []struct{ args, user, command string }{
		{"--reuid=redis --regid=redis --clear-groups cmd -x", "redis:redis", "cmd -x"},
		{"--reuid 999 --init-groups -- cmd", "999", "cmd"},
		{"--no-new-privs --inh-caps -all cmd", "", "cmd"},
	} {
		user, command, err := parseSetpriv(strings.Fields(c.args))
		if err != nil || user != c.user || strings.Join(command, " ") != c.command {
			t.Errorf("%s: %q, %q, %v", c.args, user, command, err)
		}
	}
	if _, _, err := parseSetpriv([]string{"--reuid"}); err == nil {
		t.Error("an option without its value")
	}
}
