package startup

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/disk/stall"
	"github.com/ovnd/ovnd/internal/guest/sidecar"
	"github.com/ovnd/ovnd/internal/text/tokentext"
)

// openLog sets u.log. format is the value of --log-format.
func (u *Call) openLog(format string) error {
	var level slog.Level
	if err := level.UnmarshalText([]byte(u.CLI.LogLevel)); err != nil {
		return fmt.Errorf(`--log-level: %q is not "debug", "info", "warn" or "error"`, u.CLI.LogLevel)
	}
	out, options := &stall.Writer{W: background.StandardError(u.Paths)}, &slog.HandlerOptions{Level: level}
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
// A new node or guest remembers them first: see RememberFirst.
func (u *Call) RunHere(ctx context.Context, run func(ready func()) error) error {
	err := background.Run(ctx, u.Paths, cli.Describe, func(ready func()) (err error) {
		probes := new(sidecar.Probes) // not served, unless probesAddr is set
		if u.probesAddr != "" {
			if probes, err = sidecar.ServeProbes(u.probesAddr, u.Paths.APISocket, u.Sidecar.Life, u.Log); err != nil {
				return err
			}
			defer probes.Close()
			defer context.AfterFunc(ctx, u.Sidecar.Life.SetStopping)()
		}
		undo, isReady := u.RememberFirst(), new(atomic.Bool)
		defer func() {
			if !isReady.Load() {
				undo()
			}
		}()
		return run(func() {
			isReady.Store(true)
			probes.SetRunning()
			if err := u.Remember(u.Given); err != nil {
				u.Log.Warn("the options are not remembered", "error", err)
			}
			ready()
		})
	})
	if err != nil && u.logsJSON {
		u.Log.Error("ovnd has stopped", "error", tokentext.Redact(err.Error()))
		return cli.Exit(cli.ExitFailed, "")
	}
	return err
}
