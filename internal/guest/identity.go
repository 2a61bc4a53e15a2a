package guest

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/guest/wire"
)

const (
	stateFile    = "guest.json"
	stateVersion = 1
)

// state is the file of a guest that has joined. It does not have the token's secret, so it admits no
// other key.
type state struct {
	Version      int
	InvitationID string
	Pin          []byte
	Key          []byte   // seed of the guest's Ed25519 key
	Entries      []string // the managers' addresses from the user or the token
	Learned      []string // and from the managers
	Welcome      wire.Welcome
}

// HasState reports whether a directory has a guest's identity.
func HasState(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, stateFile))
	return err == nil
}

// Forget removes the identity in a directory, if it has one.
func Forget(dir string) error {
	if err := os.Remove(filepath.Join(dir, stateFile)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// An identity is a guest's key, and what it remembers. It is safe for concurrent use.
type identity struct {
	dir    string // empty: nothing is saved
	secret []byte // of the token; nil without one

	mu    sync.Mutex
	state state
	saved []byte // the file's content
	first string // the manager to try first
	last  string // and last
}

func invalid(err error) error { return cerrdefs.ErrInvalidArgument.WithMessage(err.Error()) }

func openIdentity(cfg *Config) (*identity, error) {
	id := &identity{dir: cfg.Dir}
	err := id.load()
	switch {
	case cfg.Token != "":
		if err := id.useToken(cfg.Token); err != nil {
			return nil, invalid(err)
		}
	case errors.Is(err, fs.ErrNotExist):
		return nil, invalid(errors.New(`a guest needs an invitation: "ovnd invite create" prints one on a manager`))
	case err != nil:
		return nil, fmt.Errorf("%s: %w: join again with an invitation", filepath.Join(cfg.Dir, stateFile), err)
	}
	if len(cfg.Managers) > 0 {
		id.state.Entries = nil
	}
	for _, s := range cfg.Managers {
		addr, err := wire.ManagerAddr(s)
		if err != nil {
			return nil, invalid(err)
		}
		id.state.Entries = append(id.state.Entries, addr)
	}
	if len(id.managers()) == 0 {
		return nil, invalid(errors.New("the invitation has no address of a manager: give one as HOST:PORT"))
	}
	return id, nil
}

func (id *identity) load() error {
	id.mu.Lock()
	defer id.mu.Unlock()
	if id.dir == "" {
		return fs.ErrNotExist
	}
	b, err := os.ReadFile(filepath.Join(id.dir, stateFile))
	if err != nil {
		return err
	}
	var s state
	if err := json.Unmarshal(b, &s); err != nil {
		return err
	}
	if s.Version != stateVersion || len(s.Key) != ed25519.SeedSize || len(s.Pin) != len(wire.Pin{}) {
		return errors.New("the file is damaged, or of a newer version of ovnd")
	}
	id.state, id.saved = s, b
	return nil
}

// useToken keeps the key if it has joined by the same invitation, so that no further use is counted.
func (id *identity) useToken(text string) error {
	t, err := wire.ParseToken(text)
	if err != nil {
		return err
	}
	id.mu.Lock()
	defer id.mu.Unlock()
	id.secret = t.Secret[:]
	if id.state.InvitationID != t.InvitationID() {
		id.state = state{Version: stateVersion, InvitationID: t.InvitationID(), Pin: t.Pin[:], Key: newKey(), Entries: t.Managers}
	}
	return nil
}

func newKey() []byte {
	seed := make([]byte, ed25519.SeedSize)
	rand.Read(seed)
	return seed
}

// renew replaces a saved key whose access has ended, if there is a token to join with.
func (id *identity) renew() bool {
	id.mu.Lock()
	defer id.mu.Unlock()
	if id.secret == nil || id.state.Welcome.GuestID == "" {
		return false
	}
	id.state.Key, id.state.Welcome = newKey(), wire.Welcome{}
	return true
}

func (id *identity) tlsConfig() (*tls.Config, error) {
	id.mu.Lock()
	defer id.mu.Unlock()
	cert, err := wire.Certificate(ed25519.NewKeyFromSeed(id.state.Key))
	if err != nil {
		return nil, err
	}
	return wire.ClientTLS(id.state.InvitationID, wire.Pin(id.state.Pin), cert), nil
}

func (id *identity) welcome() wire.Welcome {
	id.mu.Lock()
	defer id.mu.Unlock()
	return id.state.Welcome
}

func (id *identity) invitationID() string {
	id.mu.Lock()
	defer id.mu.Unlock()
	return id.state.InvitationID
}

func (id *identity) hasJoined() bool { return id.welcome().GuestID != "" }

// managers returns the addresses in the order in which to try them.
func (id *identity) managers() (list []string) {
	id.mu.Lock()
	defer id.mu.Unlock()
	for _, addr := range slices.Concat([]string{id.first}, id.state.Entries, id.state.Learned) {
		if addr != "" && addr != id.last && !slices.Contains(list, addr) {
			list = append(list, addr)
		}
	}
	if id.last != "" {
		list = append(list, id.last)
	}
	return list
}

func (id *identity) describeManagers() string { return strings.Join(id.managers(), ", ") }

// postpone moves a manager that answers, but cannot serve, to the end.
func (id *identity) postpone(addr string) {
	id.mu.Lock()
	defer id.mu.Unlock()
	id.last = addr
}

func (id *identity) setWelcome(manager string, w wire.Welcome) error {
	id.mu.Lock()
	defer id.mu.Unlock()
	w.Index, w.AES = 0, false
	id.state.Welcome, id.first, id.last = w, manager, ""
	return id.saveLocked()
}

func (id *identity) setLearned(managers []string) error {
	id.mu.Lock()
	defer id.mu.Unlock()
	id.state.Learned = nil
	for _, s := range managers[:min(len(managers), wire.MaxManagers)] {
		if addr, err := wire.ManagerAddr(s); err == nil {
			id.state.Learned = append(id.state.Learned, addr)
		}
	}
	return id.saveLocked()
}

func (id *identity) addEntry(addr string) error {
	id.mu.Lock()
	defer id.mu.Unlock()
	entries := slices.Insert(slices.DeleteFunc(id.state.Entries, func(s string) bool { return s == addr }), 0, addr)
	id.state.Entries, id.first, id.last = entries[:min(len(entries), wire.MaxManagers)], addr, ""
	return id.saveLocked()
}

// saveLocked writes the file if it would change.
func (id *identity) saveLocked() error {
	b, _ := json.MarshalIndent(id.state, "", "\t") // it has only plain fields
	if id.dir == "" || slices.Equal(b, id.saved) {
		return nil
	}
	err := os.MkdirAll(id.dir, 0o700)
	if err == nil {
		err = atomicfile.Write(filepath.Join(id.dir, stateFile), b)
	}
	if err != nil {
		return fmt.Errorf("save the guest's identity: %w", err)
	}
	id.saved = b
	return nil
}
