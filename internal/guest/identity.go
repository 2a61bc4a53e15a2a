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
	"sync"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/host/localsock"
	"github.com/ovnd/ovnd/internal/text/tokentext"
)

const (
	stateFile = "guest.json"
	// joinFile has the state from before the latest join or renewal, successful or not. If the welcome or stateFile is
	// lost, the next join has the same key, and is no further use of the invitation.
	joinFile     = "join.json"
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

func (s *state) encode() []byte {
	b, _ := json.MarshalIndent(s, "", "\t") // it has only plain fields
	return b
}

// HasState reports whether a directory has a guest's identity.
func HasState(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, stateFile))
	return err == nil
}

// CheckState returns an error if a directory has an identity that cannot be used.
func CheckState(dir string) error {
	if err := (&identity{dir: dir}).load(); err != nil && HasState(dir) {
		return unreadable(dir, err)
	}
	return nil
}

func unreadable(dir string, err error) error {
	return fmt.Errorf("%s: %w: join again with an invitation", filepath.Join(dir, stateFile), err)
}

// Forget removes the identity in a directory, if it has one.
func Forget(dir string) error {
	for _, file := range []string{joinFile, stateFile} {
		if err := atomicfile.Remove(filepath.Join(dir, file)); err != nil {
			return err
		}
	}
	return nil
}

// An identity is a guest's key, and what it remembers. It is safe for concurrent use.
type identity struct {
	dir     string   // empty: nothing is saved
	ranking *ranking // nil: the managers keep their order

	mu     sync.Mutex
	secret []byte // of the token; nil without one
	state  state
	saved  []byte           // the file's content
	cert   *tls.Certificate // of the key; nil: not made yet
	fresh  bool             // this process has made the key
	first  string           // the manager to try first
	last   string           // and last
}

func invalid(err error) error { return cerrdefs.ErrInvalidArgument.WithMessage(err.Error()) }

func openIdentity(cfg *Config) (*identity, error) {
	if tokentext.Contains(cfg.Dir) || tokentext.Contains(cfg.Hostname) {
		return nil, invalid(errors.New("a token was given as the directory or the host name"))
	}
	id := &identity{dir: cfg.Dir}
	err := id.load()
	switch {
	case cfg.Token != "":
		if err := id.useToken(cfg.Token); err != nil {
			return nil, err
		}
	case errors.Is(err, fs.ErrNotExist):
		return nil, invalid(errors.New(`a guest needs an invitation: "ovnd invite create" prints one on a manager`))
	case err != nil:
		return nil, unreadable(cfg.Dir, err)
	}
	given, err := managerAddrs(cfg.Managers)
	if err != nil {
		return nil, err
	}
	if len(given) > 0 {
		id.state.Entries = slices.Clone(given)
	}
	if cfg.Moves {
		id.ranking = newRanking(given)
	}
	if len(id.managers()) == 0 {
		return nil, invalid(errors.New("the invitation has no address of a manager: give one as HOST:PORT"))
	}
	return id, nil
}

// managerAddrs checks and completes the addresses that a user has given.
func managerAddrs(given []string) (addrs []string, err error) {
	for _, s := range given {
		addr, err := wire.ManagerAddr(s)
		if err != nil {
			return nil, invalid(err)
		}
		addrs = append(addrs, addr)
	}
	return addrs, nil
}

func (id *identity) load() (err error) {
	id.mu.Lock()
	defer id.mu.Unlock()
	if id.state, err = id.read(stateFile); err == nil {
		id.saved = id.state.encode()
		id.state.Entries = slices.DeleteFunc(id.state.Entries, tokentext.Contains) // older versions took a token for an address
	} else if last, joinErr := id.read(joinFile); joinErr == nil && errors.As(err, new(*json.SyntaxError)) {
		id.state, err = last, nil // the managers know its key, and send the rest again
	}
	return err
}

func (id *identity) read(file string) (state, error) {
	if id.dir == "" {
		return state{}, fs.ErrNotExist
	}
	var s state
	if err := jsonfile.Read(filepath.Join(id.dir, file), &s); err != nil {
		return state{}, err
	}
	if s.Version != stateVersion || len(s.Key) != ed25519.SeedSize || len(s.Pin) != len(wire.Pin{}) {
		return state{}, errors.New("the file is damaged, or of a newer version of ovnd")
	}
	return s, nil
}

func (id *identity) write(file string, b []byte) error {
	if id.dir == "" {
		return nil
	}
	err := atomicfile.MkdirWith(id.dir, localsock.MkdirPrivate)
	if err == nil {
		err = atomicfile.Write(filepath.Join(id.dir, file), b)
	}
	if err != nil {
		return fmt.Errorf("save the guest's identity: %w", err)
	}
	return nil
}

// useToken keeps the key if it has joined by the same invitation, so that no further use is counted.
func (id *identity) useToken(text string) error {
	t, err := wire.ParseToken(text)
	if err != nil {
		return invalid(err)
	}
	id.mu.Lock()
	defer id.mu.Unlock()
	id.secret = t.Secret[:]
	if id.state.InvitationID == t.InvitationID() {
		return nil
	}
	id.state = state{Version: stateVersion, InvitationID: t.InvitationID(), Pin: t.Pin[:], Entries: t.Managers}
	if err := id.nextKeyLocked(); err != nil {
		return fmt.Errorf("%w: %w", err, errNotSaved)
	}
	return nil
}

// nextKeyLocked takes the key of the last join by this invitation, unless that is the present one. Otherwise
// it makes a key, and saves it before any manager sees it.
func (id *identity) nextKeyLocked() error {
	id.state.Welcome, id.cert = wire.Welcome{}, nil
	last, err := id.read(joinFile)
	if err == nil && last.InvitationID == id.state.InvitationID && !slices.Equal(last.Key, id.state.Key) {
		id.state.Key = last.Key
		return nil
	}
	id.state.Key, id.fresh = make([]byte, ed25519.SeedSize), true
	rand.Read(id.state.Key)
	return id.write(joinFile, id.state.encode())
}

// renew replaces a saved key whose access has ended, if there is a token to join with.
func (id *identity) renew() bool {
	id.mu.Lock()
	defer id.mu.Unlock()
	return id.secret != nil && !id.fresh && id.nextKeyLocked() == nil
}

// replaceKey is renew for a key that this process has made.
func (id *identity) replaceKey() bool {
	id.mu.Lock()
	defer id.mu.Unlock()
	return id.secret != nil && id.nextKeyLocked() == nil
}

// secretToJoin returns the token's secret, or nil once the guest has joined.
func (id *identity) secretToJoin() []byte {
	id.mu.Lock()
	defer id.mu.Unlock()
	if id.state.Welcome.GuestID != "" {
		return nil
	}
	return id.secret
}

// tlsConfig shows the guest's key under the invitation of t, or under its own if t is nil.
func (id *identity) tlsConfig(t *wire.Token) (_ *tls.Config, err error) {
	id.mu.Lock()
	defer id.mu.Unlock()
	if id.cert == nil {
		id.cert, err = wire.Certificate(ed25519.NewKeyFromSeed(id.state.Key))
	}
	switch {
	case err != nil:
		return nil, err
	case t != nil:
		return wire.ClientTLS(t.InvitationID(), t.Pin, id.cert), nil
	}
	return wire.ClientTLS(id.state.InvitationID, wire.Pin(id.state.Pin), id.cert), nil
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
	ranked := id.ranking.suspectsLast(slices.Concat(id.ranking.sorted(id.state.Entries), id.ranking.sorted(id.state.Learned)))
	for _, addr := range append([]string{id.first}, ranked...) {
		if addr != "" && addr != id.last && !slices.Contains(list, addr) {
			list = append(list, addr)
		}
	}
	if id.last != "" {
		list = append(list, id.last)
	}
	return list
}

// postpone moves a manager that answers, but cannot serve, to the end.
func (id *identity) postpone(addr string) {
	id.mu.Lock()
	defer id.mu.Unlock()
	id.last = addr
}

func (id *identity) setWelcome(manager string, w wire.Welcome) error {
	id.mu.Lock()
	defer id.mu.Unlock()
	w.Index, w.AES, w.Revision = 0, false, 0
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
	b := id.state.encode()
	if slices.Equal(b, id.saved) {
		return nil
	}
	if err := id.write(stateFile, b); err != nil {
		return err
	}
	id.saved = b
	return nil
}
