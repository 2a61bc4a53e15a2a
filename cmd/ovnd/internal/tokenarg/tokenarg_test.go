package tokenarg

import (
	"slices"
	"strings"
	"testing"
)

func TestWithoutToken(t *testing.T) {
	wrapped := "SWMTKN-1-" + strings.Repeat("d", 50) + " -" + strings.Repeat("s", 20) + " sssss"
	for _, tc := range []struct{ args, want, token string }{
		{"ovnd up --join SECRET 192.0.2.1:2377", "ovnd up --join (hidden) 192.0.2.1:2377", "SECRET"},
		{"ovnd --state-dir up -H x up --foreground --join=SECRET 192.0.2.1:2377", "ovnd --state-dir up -H x up --foreground --join=(hidden) 192.0.2.1:2377", "SECRET"},
		{"ovnd swarm join --token SECRET 192.0.2.1:2377", "ovnd swarm join --token (hidden) 192.0.2.1:2377", "SECRET"},
		{"ovnd up --join OLD --join=NEW", "ovnd up --join (hidden) --join=(hidden)", "NEW"},
		{"ovnd up --join " + wrapped + " host", "ovnd up --join (hidden) host", wrapped},
		{"ovnd up --join SWMTKN-1-cut host", "ovnd up --join (hidden) host", "SWMTKN-1-cut"},
		{"ovnd up --join (hidden) 192.0.2.1:2377", "", ""},
		{"ovnd up --join", "", ""},
		{"ovnd up", "", ""},
		{"ovnd run --network x -- up --join SECRET y", "", ""},
		{"ovnd exec x swarm join --token SECRET", "", ""},
		{"ovnd", "", ""},
	} {
		if tc.want == "" {
			tc.want = tc.args
		}
		args := strings.Fields(tc.args)
		clean, token := Remove(args)
		if got := strings.Join(clean, " "); got != tc.want || token != tc.token {
			t.Errorf("%s: %q, %q", tc.args, got, token)
		}
		if !slices.Equal(args, strings.Fields(tc.args)) {
			t.Errorf("%s: the arguments themselves became %q", tc.args, args)
		}
	}
}

func TestTokenForAnotherProgram(t *testing.T) {
	token := "SWMTKN-1-" + strings.Repeat("d", 50) + "-" + strings.Repeat("s", 25)
	for _, line := range []string{"ovnd run -- ovnd up --join ", "ovnd -H x service create -e OVND_JOIN_TOKEN=", "ovnd up --join="} {
		if err := Check(strings.Fields(line + token)); err != nil {
			t.Errorf("%s: %v", line, err)
		}
	}
}
