package startup

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/daemon"
	"github.com/ovnd/ovnd/internal/sidecar"
	"github.com/ovnd/ovnd/internal/util/tokentext"
)

// openLog sets u.log. format is the value of --log-format.
func (u *Call) openLog(format string) error {
	var level slog.Level
	if err := level.UnmarshalText([]byte(u.CLI.LogLevel)); err != nil {
		return fmt.Errorf(`--log-level: %q is not "debug", "info", "warn" or "error"`, u.CLI.LogLevel)
	}
	out, options := background.StandardError(u.Paths), &slog.HandlerOptions{Level: level}
	switch format {
	case "text", "":
		u.Log = slog.New(slog.NewTextHandler(out, options))
	case "json":
		u.Log, u.logsJSON = slog.New(slog.NewJSONHandler(out, options)), true
	default:
		return fmt.Errorf(`--log-format: %q is not "text" or "json"`, format)
	}
	return nil
}

// RunHere runs a node or guest in this process, with its probes, and remembers its options when it calls ready.
// If a guest's access ends and its token file has another invitation, run is called again with that as u.token.
func (u *Call) RunHere(ctx context.Context, run func(ready func()) error) error {
	err := background.Run(ctx, u.Paths, cli.Describe, func(ready func()) (err error) {
		probes := new(sidecar.Probes) // not served, unless probesAddr is set
		if u.probesAddr != "" {
			if probes, err = sidecar.ServeProbes(u.probesAddr, u.Paths.APISocket, u.Sidecar.Forwards, u.Log); err != nil {
				return err
			}
			defer probes.Close()
			defer context.AfterFunc(ctx, probes.SetStopping)()
		}
		first := sync.OnceFunc(func() {
			if err := u.Remember(u.Given); err != nil {
				u.Log.Warn("the options are not remembered", "error", err)
			}
			ready()
		})
		for {
			err := run(func() { probes.SetRunning(true); first() })
			probes.SetRunning(false)
			if ctx.Err() != nil || !u.takeNewInvitation(err) {
				return err
			}
		}
	})
	if err != nil && u.logsJSON {
		u.Log.Error("ovnd has stopped", "error", tokentext.Redact(err.Error()))
		return cli.Exit(cli.ExitFailed, "")
	}
	return err
}

// newInvitation returns the invitation in the token file, if that is no longer the one in use. A file that
// cannot be read has none: it may be in the middle of its replacement.
func (u *Call) newInvitation() (found tokentext.Match, ok bool) {
	if u.tokenFile == "" {
		return found, false
	}
	found, err := cli.ReadTokenFile(u.tokenFile)
	return found, err == nil && guest.IsToken(found.Token) && found.Token != u.Token
}

// takeNewInvitation replaces u.token if a guest has stopped with err because its access has ended.
func (u *Call) takeNewInvitation(err error) bool {
	if _, ended := errors.AsType[daemon.EndedError](err); !ended {
		return false
	}
	found, ok := u.newInvitation()
	if !ok {
		return false
	}
	u.Log.Info("joining again with the new invitation in the token file", "file", u.tokenFile)
	u.Token = found.Token
	if u.Flags.NArg() == 0 {
		u.Manager = found.Manager
	}
	return true
}
