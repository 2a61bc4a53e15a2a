package e2e

import (
	"bytes"
	"crypto/ecdh"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestRestoredDir starts a node with an old copy of its state directory, as after the
// loss of a disk. Its sessions use new keys, so that no counter is used twice with the
// same key, and open connections continue.
func TestRestoredDir(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).up().tolerateAbsence()
	w := newNode(t, hosts[1], "n2", addrs[1]).up(m.joinArgs()...)
	m.must("network", "create", "-d", "overlay", "--attachable", "--opt", "encrypted", "sealed")
	here, there := m.startAgent("--network", "sealed"), w.startAgent("--network", "sealed")
	eventually.NoError(m.t, "they know each other", func() error { return here.ask(nil, "canary", there.addr(), canary) })
	here.open(there.addr())
	keys := []string{m.waitSession(w, "auto").Key}
	w.keepsSecret(keys)
	copied := w.stateDir + ".copy"
	for _, restored := range []bool{false, true} {
		w.kill() // a running node creates and removes files
		if restored {
			if err := os.RemoveAll(w.stateDir); err != nil {
				t.Fatal(err)
			}
			if err := os.Rename(copied, w.stateDir); err != nil {
				t.Fatal(err)
			}
		} else if out, err := exec.Command("cp", "-a", w.stateDir, copied).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		w.up()
		here.mustAsk(nil, "exchange")
		key := m.waitSession(w, "auto").Key
		if slices.Contains(keys, key) {
			t.Errorf("restored %v: the static key is %s again", restored, key)
		}
		keys = append(keys, key)
		w.keepsSecret(keys)
	}
}

// keyText matches 32 bytes in base64 or hexadecimal digits.
var keyText = regexp.MustCompile(`[0-9A-Za-z+/]{43}=|[0-9a-f]{64}`)

// keepsSecret checks that no file in the node's state directory contains the private key
// for one of these static keys. With it, somebody who finds a copy of the directory could
// decrypt recorded traffic.
func (n *node) keepsSecret(public []string) {
	n.t.Helper()
	err := filepath.WalkDir(n.stateDir, func(path string, d fs.DirEntry, err error) error {
		var text []byte
		if err == nil && d.Type().IsRegular() {
			text, err = os.ReadFile(path)
		}
		if errors.Is(err, fs.ErrNotExist) {
			return nil // the running node has replaced it
		}
		if err != nil {
			return err
		}
		for at := range max(len(text)-31, 0) {
			if isPrivate(text[at:at+32], public) {
				n.t.Errorf("%s has a private key", path)
			}
		}
		for _, word := range keyText.FindAllString(string(text), -1) {
			key, err := hex.DecodeString(word)
			if err != nil {
				key, _ = base64.StdEncoding.DecodeString(word)
			}
			if isPrivate(key, public) {
				n.t.Errorf("%s has a private key: %s", path, word)
			}
		}
		return nil
	})
	if err != nil {
		n.t.Fatal(err)
	}
}

// isPrivate reports whether key is the private X25519 key for one of the public keys.
func isPrivate(key []byte, public []string) bool {
	if bytes.Count(key, []byte{0}) > 8 {
		return false // unused space in a database, not a key
	}
	k, err := ecdh.X25519().NewPrivateKey(key)
	return err == nil && slices.Contains(public, hex.EncodeToString(k.PublicKey().Bytes()))
}
