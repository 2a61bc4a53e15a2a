package lifecycle

import (
	"context"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/startup"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/node/config"
)

func TestOnlyTheFounderStartsASwarm(t *testing.T) {
	token := "SWMTKN-1-" + strings.Repeat("a", 50) + "-" + strings.Repeat("b", 25)
	for _, c := range []struct {
		hostname, file string // "-": there is no file
		managerRuns    bool
		want           string
	}{
		{"m0", "-", false, "start"},
		{"m0", "-", true, "wait"}, // it has lost its volume
		{"m0", "", false, "wait"},
		{"m0", token, false, "join"},
		{"m1", "-", false, "wait"},
		{"m1", token[:70], true, "wait"},
		{"m1", token, true, "join"},
	} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		if !c.managerRuns {
			l.Close()
		}
		dir, f := t.TempDir(), upFlags{node: startup.NodeFlags{Founder: "m0"}}
		f.Hostname, f.Join.File = c.hostname, filepath.Join(dir, "token")
		if c.file != "-" {
			err = os.WriteFile(f.Join.File, []byte(c.file), 0o600)
		}
		paths, pathErr := statedir.Resolve(dir)
		if err != nil || pathErr != nil {
			t.Fatal(err, pathErr)
		}
		ctx, cancel := context.WithCancel(t.Context())
		log := slog.New(slog.NewTextHandler(cancelOnWrite(cancel), nil)) // it says that it waits
		cfg, got := config.Config{JoinAddr: l.Addr().String()}, "start"
		if f.awaitSwarm(ctx, &upCall{&startup.Call{Manager: cfg.JoinAddr, Paths: paths, Log: log}}, &cfg) != nil {
			got = "wait"
		} else if cfg.JoinToken == token && cfg.JoinAddr != "" {
			got = "join"
		}
		if got != c.want {
			t.Errorf("%+v: it would %s", c, got)
		}
		l.Close()
	}
}

type cancelOnWrite context.CancelFunc

func (cancel cancelOnWrite) Write(b []byte) (int, error) {
	cancel()
	return len(b), nil
}
