package startup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os/exec"
	"runtime"
	"strings"
	"time"

	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/diagnose"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/tcp/httpconnect"
	"github.com/ovnd/ovnd/netstack/proxy"
)

// WriteReport prints the result of `doctor` for a "node" or "guest". It returns an error if a check has
// failed.
func WriteReport(c *cli.CLI, report diagnose.DoctorReport, subject string, asJSON bool) (err error) {
	if asJSON {
		err = cli.PrintJSON(c.Out, report)
	} else {
		err = printReport(c.Out, report, subject)
	}
	if err == nil && !report.OK {
		err = cli.Exit(cli.ExitFailed, "")
	}
	return err
}

// HealthFindings converts the running node's warnings.
func HealthFindings(warnings []types.Warning) []diagnose.Finding {
	if len(warnings) == 0 {
		return []diagnose.Finding{{Check: "health", Level: diagnose.OK, Found: "the running node has no warnings"}}
	}
	findings := make([]diagnose.Finding, len(warnings))
	for i, w := range warnings {
		findings[i] = diagnose.Finding{Check: "health", Level: diagnose.Warn, Found: w.Cause, Remedy: w.Remedy}
		if w.Level == types.LevelError {
			findings[i].Level = diagnose.Fail
		}
	}
	return findings
}

// CheckFiles returns the error with which a guest would refuse its state directory.
func CheckFiles(paths statedir.Paths) error {
	return cmp.Or(statedir.CheckVersion(paths.StateDir), statedir.CheckFree(paths.StateDir), guest.CheckState(paths.GuestDir()))
}

// FileFindings converts the errors about a state directory that are not nil. They include their remedies.
func FileFindings(errs ...error) (findings []diagnose.Finding) {
	for _, err := range errs {
		if err != nil {
			findings = append(findings, diagnose.Finding{Check: "files", Level: diagnose.Fail, Found: strings.ReplaceAll(err.Error(), "\n", "; ")})
		}
	}
	return findings
}

// printReport prints a line for each finding, with the remedy below it.
func printReport(w io.Writer, r diagnose.DoctorReport, subject string) error {
	width := 0
	for _, f := range r.Findings {
		width = max(width, len(f.Check))
	}
	for _, f := range r.Findings {
		fmt.Fprintf(w, "%-4s  %-*s  %s\n", f.Level, width, f.Check, f.Found)
		if f.Remedy != "" {
			fmt.Fprintf(w, "      %*s  -> %s\n", width, "", f.Remedy)
		}
	}
	_, err := fmt.Fprintf(w, "\n%s\n", verdict(r, subject))
	return err
}

func verdict(r diagnose.DoctorReport, subject string) string {
	switch {
	case r.Failures > 0:
		return fmt.Sprintf("%d of %d checks failed, %d gave a warning.", r.Failures, len(r.Findings), r.Warnings)
	case r.Warnings > 0:
		return fmt.Sprintf("A %s can run here; %d of %d checks gave a warning.", subject, r.Warnings, len(r.Findings))
	}
	return "A " + subject + " can run here; all checks passed."
}

// managerTimeout limits doctor's connection to a manager.
const managerTimeout = 3 * time.Second

// NewGuestDoctorCommand returns `doctor` for a program that can only be a guest.
func NewGuestDoctorCommand(c *cli.CLI) *cobra.Command {
	var managers []string
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "doctor [OPTIONS]",
		Short: "Check whether this machine can be a guest, and how to fix it",
		Long: `Check the running guest, its access and its path to a manager, and the managers
of --peer. Each line has the result and, where there is a problem, the
remedy. The command changes nothing. The exit code is 1 if a check fails, else 0.`,
		Example: `  ovnd doctor --peer swarm.example.com`,
		Args:    cli.NoArgs,
		PreRunE: NeedLocal(c),
		RunE: func(cmd *cobra.Command, _ []string) error {
			paths, err := c.Paths()
			if err != nil {
				return err
			}
			found := []diagnose.Finding{passed("system", fmt.Sprintf("%s/%s, state in %s", runtime.GOOS, runtime.GOARCH, paths.StateDir))}
			switch s, err := background.Status(cmd.Context(), paths); {
			case errors.Is(err, ovnd.ErrNoNode):
				found = append(found, passed("guest", "none is running"))
				_, optionsErr := background.LoadOptions(paths)
				found = append(found, FileFindings(cmp.Or(CheckFiles(paths), optionsErr))...)
			case err != nil || s.Guest == nil:
				found = append(found, diagnose.Finding{Check: "guest", Level: diagnose.Fail, Found: fmt.Sprint("it does not answer: ", err), Remedy: "see " + paths.LogFile})
			default:
				found = append(found, GuestFindings(cmd.Context(), s)...)
			}
			if limit := proxy.UserCheckLimit(); limit != "" {
				found = append(found, diagnose.Finding{Check: "local users", Level: diagnose.Warn, Found: limit})
			}
			for _, m := range managers {
				found = append(found, checkManager(cmd.Context(), statedir.ManagerAddr(m)))
			}
			if !c.Small { // it has no commands that manage a swarm
				found = append(found, checkSSH())
			}
			return WriteReport(c, diagnose.NewDoctorReport(found), "guest", asJSON)
		},
	}
	cmd.Flags().StringSliceVar(&managers, "peer", nil, "Check the connection to this manager too (HOST or HOST:PORT)")
	cmd.Flags().BoolVar(&asJSON, "json", false, "Print in JSON format")
	return cmd
}

func passed(check, found string) diagnose.Finding {
	return diagnose.Finding{Check: check, Level: diagnose.OK, Found: found}
}

// GuestFindings checks a running guest.
func GuestFindings(ctx context.Context, s types.Status) []diagnose.Finding {
	if cli.AccessEnded(s) {
		return []diagnose.Finding{{Check: "access", Level: diagnose.Fail, Found: s.Error, Remedy: "with a new invitation: ovnd up --join TOKEN"}}
	}
	found := []diagnose.Finding{passed("access", "invitation "+s.Guest.Invitation+cli.Until(s.Guest.ExpiresAt, time.Now()))}
	path := passed("manager", cli.GuestConnection(s))
	switch {
	case s.Guest.Manager == "":
		path.Level, path.Remedy = diagnose.Fail, "if the manager has a new address: ovnd up HOST:PORT"
		for _, m := range s.Managers {
			found = append(found, checkManager(ctx, m))
		}
	case s.Guest.Link.Path != "udp" && s.Guest.Link.TxPackets > 0: // an idle guest does not try UDP
		path.Level, path.Remedy = diagnose.Warn, "UDP is faster: let your firewall pass UDP to "+s.Guest.Manager
	}
	return append(append(found, path), HealthFindings(s.Warnings)...)
}

// checkManager connects to a manager's swarm port, via the environment's proxy if it has one.
func checkManager(ctx context.Context, addr string) diagnose.Finding {
	ctx, cancel := context.WithTimeout(ctx, managerTimeout)
	defer cancel()
	conn, err := httpconnect.Dial(ctx, addr, func(ctx context.Context) (net.Conn, error) { return new(net.Dialer).DialContext(ctx, "tcp", addr) })
	if err == nil {
		_ = conn.Close() // nothing was written
		return passed(addr, "accepts TCP connections")
	}
	remedy := "open that TCP port on the manager's side, or set HTTPS_PROXY if this network needs a proxy"
	if runtime.GOOS == "darwin" {
		remedy += "; for a manager in the LAN, allow the terminal in Privacy & Security, Local Network"
	}
	return diagnose.Finding{Check: addr, Level: diagnose.Fail, Found: err.Error(), Remedy: remedy}
}

func checkSSH() diagnose.Finding {
	path, err := exec.LookPath("ssh")
	if err != nil {
		return diagnose.Finding{Check: "ssh", Level: diagnose.Warn, Found: "not installed: only -H ssh:// needs it", Remedy: "install the OpenSSH client"}
	}
	return passed("ssh", path)
}

// NeedLocal refuses a command that would act on this machine although the user has named another.
func NeedLocal(c *cli.CLI) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, _ []string) error { return c.NeedLocal(cmd.Name()) }
}
