package discovery

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/sirupsen/logrus"
	"golang.org/x/time/rate"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// A testLog keeps a node's log and shows it if the test fails.
type testLog struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (l *testLog) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.Write(p)
}

func (l *testLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.String()
}

// NetworkDB logs its configuration with all keys, and parts of keys when they are
// rotated. None of this may reach our log, at any level.
func TestKeysAreNotLogged(t *testing.T) {
	addr := freshAddr()
	n := startNode(t, addr, t.TempDir())
	var logged testLog
	routeLogs(slog.New(slog.NewTextHandler(&logged, &slog.HandlerOptions{Level: slog.LevelDebug})))
	for _, tags := range [][]uint64{{211, 212, 213}, {212, 213, 214}} {
		if err := n.SetKeys(testKeys(tags...)); err != nil {
			t.Fatal(err)
		}
		n.waitNodes(1)
		eventually.True(t, "the keys taken", func() bool { n.mu.Lock(); defer n.mu.Unlock(); return len(n.wake) == 0 })
	}
	n.stop()
	if !strings.Contains(logged.String(), "gossip cluster") {
		t.Fatalf("NetworkDB's log messages are missing: %q", logged.String())
	}
	for tag := byte(211); tag <= 214; tag++ {
		key := bytes.Repeat([]byte{tag}, 3)
		for _, form := range []string{fmt.Sprint(key[0], key[1]), hex.EncodeToString(key)[:5], string(key)} {
			if strings.Contains(logged.String(), form) {
				t.Errorf("key %d is in the log as %q", tag, form)
			}
		}
	}
}

// A node starts even if its state file is damaged.
func TestCorruptState(t *testing.T) {
	for name, content := range map[string]string{
		keysFile:          "[{",
		keysFile + " key": `[{"subsystem":"networking:gossip","key":"AQ=="}]`,
		peersFile:         "\x00\x00",
	} {
		dir := t.TempDir()
		file, _, _ := strings.Cut(name, " ")
		if err := os.WriteFile(filepath.Join(dir, file), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		var logged testLog
		d, err := New(Config{
			AdvertiseAddr: freshAddr(), StateDir: dir, Store: directory.NewStore(),
			Log: slog.New(slog.NewTextHandler(&logged, nil)),
		}, new(sessions))
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		if len(d.keys) != 0 || len(d.saved.Networks) != 0 || !strings.Contains(logged.String(), "cannot load") {
			t.Errorf("%s: the log does not mention the damage: %q", name, logged.String())
		}
	}
}

// Records that arrive before the identity of their owner cause no warning. Records
// that remain without an identity do.
func TestUnsignedRecordsThatLast(t *testing.T) {
	v, _, mallory, other := established(t)
	v.announce("x", mallory.claim("x", addrOf(1), inName("nobody")))
	warns := func() bool {
		v.snapshot(1)
		v.noteUnsigned(v.now)
		return v.lastingUnsigned(v.now) > 0
	}
	if warns() {
		t.Error("warning at once, want none yet")
	}
	v.now = v.now.Add(unsignedDelay)
	if !warns() {
		t.Error("no warning about a record without an identity")
	}
	v.announce("x", other.claim("x", addrOf(1)))
	if warns() {
		t.Error("warning although all records have an identity")
	}
}

func TestMessagesOfTheLibraries(t *testing.T) {
	var log testLog
	b := logBridge{limit: rate.NewLimiter(0, 2)}
	b.to.Store(slog.New(slog.NewTextHandler(&log, nil)))
	for _, level := range []logrus.Level{logrus.InfoLevel, logrus.WarnLevel, logrus.ErrorLevel, logrus.ErrorLevel} {
		b.Fire(&logrus.Entry{Level: level, Message: level.String(), Data: logrus.Fields{"node": "a"}})
	}
	b.limit = rate.NewLimiter(0, 1)
	b.Fire(&logrus.Entry{Message: "later"})
	for _, want := range []string{"INFO msg=warning node=a", "WARN msg=error", `suppressed" count=1`, "later"} {
		if strings.Count(log.String(), want) != 1 {
			t.Errorf("want %q once in %s", want, log.String())
		}
	}
}
