package docker

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/docker/go-units"
	"github.com/moby/moby/api/types/swarm"
	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/cluster/backup"
)

const (
	// The time between two lines of progress on a terminal, and in a log.
	terminalProgress = 200 * time.Millisecond
	loggedProgress   = 5 * time.Second
)

func newVolumeMoveCommand(c *cli.CLI) *cobra.Command {
	var req types.VolumeMove
	cmd := &cobra.Command{
		Use:   "move [OPTIONS] VOLUME NODE",
		Short: "Move a volume and its tasks to another node",
		Long: `Move a volume to another node, with the tasks that mount it and their other
volumes. Run it on a manager. The tasks stop only while the last changes are
copied. The original is deleted once the copy is checked and on the disk.

If the command is interrupted, exactly one copy counts: repeat it.`,
		Example: `  ovnd volume move app_data server2`,
		Args:    cli.TwoArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			api, err := c.API()
			if err != nil {
				return err
			}
			req.Volume, req.To = args[0], args[1]
			out := newStepPrinter(c)
			return out.end(api.MoveVolume(cmd.Context(), req, out.print))
		},
	}
	cmd.Flags().StringVar(&req.From, "from", "", "The node whose copy moves, if several have a volume of that name")
	return cmd
}

func newVolumeRestoreCommand(c *cli.CLI) *cobra.Command {
	var req types.VolumeRestore
	var from string
	cmd := &cobra.Command{
		Use:   "restore [OPTIONS] FILE|- VOLUME",
		Short: "Bring a volume of a backup into the running swarm",
		Long: `Take one volume from a file of "ovnd swarm backup", and give it to a node. Tasks
that wait for the volume then start there. Run it on a manager.

It refuses to replace a volume's data, unless you add --replace.`,
		Example: `  ovnd volume restore --node server3 swarm.tar.gz app_data
  ovnd volume restore --as yesterday swarm.tar.gz app_data`,
		Args: cli.TwoArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			return restoreVolume(cmd.Context(), c, req, args[0], args[1], from)
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&req.Node, "node", "", "The node that gets the volume (default: the one that has it, or else this one)")
	flags.StringVar(&from, "from", "", "The node whose copy to take, if the backup has several that were in use")
	flags.StringVar(&req.Volume, "as", "", "Give the volume another name")
	flags.BoolVar(&req.Replace, "replace", false, "Replace the volume's data, and restart its tasks")
	return cmd
}

func restoreVolume(ctx context.Context, c *cli.CLI, req types.VolumeRestore, file, volume, from string) error {
	api, err := c.API()
	if err != nil {
		return err
	}
	in := c.In
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return err
		}
		defer f.Close()
		in = f
	} else if cli.TerminalFile(in) != nil {
		return errors.New("the input is a terminal: name a file, or redirect the input")
	}
	out := newStepPrinter(c)
	archive, err := backup.NewReader(&progressReader{from: in, out: out})
	if err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}
	found, err := archive.Manifest.Find(volume, from)
	if err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}
	if req.Origin = found.NodeID; req.Volume == "" {
		req.Volume = volume
	}
	trial := req // a refusal in the middle of an upload may get lost
	trial.DryRun = true
	if err := api.RestoreVolume(ctx, trial, nil, out.print); err != nil {
		return out.end(err)
	}
	out.print(types.VolumeEvent{Step: fmt.Sprintf("Restoring volume %s of node %s as of %s", found.Volume, found.Node, archive.Manifest.Created.Local().Format(time.DateTime))})
	r, w := io.Pipe()
	written := make(chan error, 1)
	go func() {
		err := archive.WriteVolume(found.As, w)
		written <- err
		w.CloseWithError(err)
	}()
	err = api.RestoreVolume(ctx, req, r, out.print)
	select {
	case damage := <-written:
		if damage != nil && !errors.Is(damage, io.ErrClosedPipe) {
			err = fmt.Errorf("%s: %w. Nothing has changed", file, damage)
		}
	default:
	}
	return out.end(err)
}

// A progressReader reports how much of a backup has been read.
type progressReader struct {
	from io.Reader
	out  *stepPrinter
	read int64
}

func (r *progressReader) Read(b []byte) (int, error) {
	n, err := r.from.Read(b)
	if r.read += int64(n); r.out.isDue() {
		r.out.print(types.VolumeEvent{Progress: units.HumanSize(float64(r.read)) + " of the backup read"})
	}
	return n, err
}

// A stepPrinter prints the events of a move or a restore. On a terminal each line of progress replaces the one before.
type stepPrinter struct {
	c        *cli.CLI
	terminal bool

	mu       sync.Mutex
	due      time.Time // of the next line of progress
	lineOpen bool
}

func newStepPrinter(c *cli.CLI) *stepPrinter {
	p := &stepPrinter{c: c, terminal: cli.OutStream(c.Out).IsTerminal()}
	p.postponeLocked()
	return p
}

func (p *stepPrinter) postponeLocked() {
	if p.due = time.Now().Add(loggedProgress); p.terminal {
		p.due = time.Now().Add(terminalProgress / 2) // a manager's reports come no faster
	}
}

func (p *stepPrinter) isDue() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Now().After(p.due)
}

func (p *stepPrinter) print(ev types.VolumeEvent) {
	if ev.Progress != "" && !p.isDue() {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.lineOpen {
		fmt.Fprint(p.c.Out, "\r\x1b[K")
	}
	p.lineOpen = p.terminal && ev.Progress != ""
	p.postponeLocked()
	switch {
	case p.lineOpen:
		fmt.Fprint(p.c.Out, ev.Progress)
	case ev.Warning != "":
		p.c.Warn([]string{ev.Warning})
	case ev.Step+ev.Progress != "":
		fmt.Fprintln(p.c.Out, ev.Step+ev.Progress)
	}
}

// end removes the line of progress, and adds the remedy to an error.
func (p *stepPrinter) end(err error) error {
	p.print(types.VolumeEvent{})
	switch {
	case errors.Is(err, ovnd.ErrInterrupted):
		return fmt.Errorf("%w. One copy of the volume counts, the old or the new one: repeat the command", err)
	case errors.Is(err, ovnd.ErrUnknownCall):
		return errors.New("this node cannot move volumes: run the command on a manager that has this version of ovnd")
	}
	return err
}

// warnOfHeldTasks names the volumes that keep tasks on a node that the command has drained.
func (d *dockerCLI) warnOfHeldTasks(cmd *cobra.Command, args []string) {
	if availability, _ := cmd.Flags().GetString("availability"); !strings.EqualFold(availability, string(swarm.NodeAvailabilityDrain)) {
		return
	}
	api, err := d.c.API()
	if err != nil {
		return
	}
	held, _ := api.HeldTasks(cmd.Context(), args[0]) // the command has done its work
	for _, volume := range slices.Sorted(maps.Keys(held)) {
		d.c.Warn([]string{fmt.Sprintf(`volume %s keeps %s on node %s, stopped until the node is active again. To move both: "%s volume move %[1]s NODE"`,
			volume, strings.Join(slices.Sorted(slices.Values(held[volume])), ", "), args[0], d.c.Program())})
	}
}
