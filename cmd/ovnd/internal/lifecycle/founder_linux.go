package lifecycle

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"time"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/node/config"
)

// The replicas of a StatefulSet all have the same options, but only one of them may start the swarm. The others need
// its join token, which cannot exist before that. --founder names that one. It starts a swarm only while there is no
// token and no manager, so it also joins like the others once it has lost its volume.

const (
	// founderInterval is the time between two readings of the token file.
	founderInterval = time.Second
	// managerTimeout limits the founder's look for a manager.
	managerTimeout = 2 * time.Second
)

// checkFounder returns an error unless the options that --founder needs are there.
func (f *upFlags) checkFounder(u *upCall) error {
	switch {
	case f.node.Founder == "":
		return nil
	case f.Join.File == "" || f.Join.File == "-" || u.Manager == "":
		return errors.New("--founder needs --join-token-file and the managers' HOST:PORT, with which the other nodes join")
	case !f.Foreground:
		return errors.New("--founder needs --foreground, because the other nodes wait for their token")
	case guest.IsToken(u.Token):
		return errors.New(`--founder needs a join token, and not an invitation: "ovnd swarm join-token -q manager" prints one`)
	}
	return nil
}

// awaitSwarm sets in cfg whether the node joins or starts a swarm. It waits while the node can do neither.
func (f *upFlags) awaitSwarm(ctx context.Context, u *upCall, cfg *config.Config) error {
	hostname, _ := os.Hostname() // then it is not the founder
	isFounder := cmp.Or(f.Hostname, hostname) == f.node.Founder
	for told := false; ; told = true {
		found, err := cli.ReadTokenFile(f.Join.File)
		if err == nil && found.Complete {
			cfg.JoinToken = found.Token
			return nil
		}
		isMember := config.Paths(u.Paths).HasSwarm() && !cfg.Ephemeral
		if isMember || isFounder && errors.Is(err, os.ErrNotExist) && !answers(ctx, u.Manager) {
			cfg.JoinToken, cfg.JoinAddr = "", ""
			return nil
		}
		if !told {
			u.Log.Warn(`waiting for a join token in the file: "ovnd swarm join-token -q manager" prints one on a manager`, "file", f.Join.File, "founder", f.node.Founder)
		}
		if !backoff.Sleep(ctx, founderInterval) {
			return ctx.Err()
		}
	}
}

// answers reports whether a manager's address accepts a TCP connection.
func answers(ctx context.Context, manager string) bool {
	conn, err := (&net.Dialer{Timeout: managerTimeout}).DialContext(ctx, "tcp", statedir.ManagerAddr(manager))
	if err == nil {
		_ = conn.Close() // nothing was written
	}
	return err == nil
}
