package guest

import (
	"bytes"
	"encoding/base64"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/guest/wire"
)

func tokenOf(id byte) string {
	t := wire.Token{Managers: []string{"192.0.2.1:2377"}}
	t.ID[0] = id
	copy(t.Secret[:], "a secret of 16 b")
	return t.Encode()
}

func mustOpen(t *testing.T, cfg Config) *identity {
	t.Helper()
	id, err := openIdentity(&cfg)
	if err != nil {
		t.Fatal(err)
	}
	return id
}

func TestIdentity(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "guest")
	first := mustOpen(t, Config{Dir: dir, Token: tokenOf(1)})
	if HasState(dir) {
		t.Error("a guest that has not joined has a state")
	}
	if err := first.setWelcome("192.0.2.1:2377", wire.Welcome{GuestID: "g"}); err != nil {
		t.Fatal(err)
	}
	first.setLearned([]string{"192.0.2.2:2377", "192.0.2.1:2377", "no address"})
	file, _ := os.ReadFile(filepath.Join(dir, stateFile))
	if bytes.Contains(file, []byte(base64.RawStdEncoding.EncodeToString(first.secret))) {
		t.Error("the file has the invitation's secret")
	}
	for name, c := range map[string]struct {
		cfg      Config
		same     bool
		managers []string
	}{
		"restart":            {Config{Dir: dir}, true, []string{"192.0.2.1:2377", "192.0.2.2:2377"}},
		"same invitation":    {Config{Dir: dir, Token: tokenOf(1)}, true, []string{"192.0.2.1:2377", "192.0.2.2:2377"}},
		"new address":        {Config{Dir: dir, Managers: []string{"moved"}}, true, []string{"moved:2377", "192.0.2.2:2377", "192.0.2.1:2377"}},
		"another invitation": {Config{Dir: dir, Token: tokenOf(2)}, false, []string{"192.0.2.1:2377"}},
	} {
		id := mustOpen(t, c.cfg)
		if same := bytes.Equal(id.state.Key, first.state.Key); same != c.same || id.hasJoined() != c.same || !slices.Equal(id.managers(), c.managers) {
			t.Errorf("%s: same key %t, managers %q", name, same, id.managers())
		}
	}
	if now, _ := os.ReadFile(filepath.Join(dir, stateFile)); !bytes.Equal(now, file) {
		t.Error("the file has changed without a welcome")
	}
}

func TestDamagedIdentity(t *testing.T) {
	dir := t.TempDir()
	for _, content := range []string{"", "{}", `{"Version":2}`} {
		os.WriteFile(filepath.Join(dir, stateFile), []byte(content), 0o600)
		if _, err := openIdentity(&Config{Dir: dir}); err == nil || !strings.Contains(err.Error(), "join again with an invitation") {
			t.Errorf("%q: %v", content, err)
		}
		mustOpen(t, Config{Dir: dir, Token: tokenOf(1)})
	}
}
