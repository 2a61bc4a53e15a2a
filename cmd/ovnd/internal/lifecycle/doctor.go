package lifecycle

import (
	"fmt"
	"io"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/doctor"
)

// writeReport prints the result of `doctor` for a "node" or "guest". It returns an error if a check has
// failed.
func writeReport(c *cli.CLI, report doctor.Report, subject string, asJSON bool) (err error) {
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

// healthFindings converts the running node's warnings.
func healthFindings(warnings []types.Warning) []doctor.Finding {
	if len(warnings) == 0 {
		return []doctor.Finding{{Check: "health", Level: doctor.OK, Found: "the running node has no warnings"}}
	}
	findings := make([]doctor.Finding, len(warnings))
	for i, w := range warnings {
		findings[i] = doctor.Finding{Check: "health", Level: doctor.Warn, Found: w.Cause, Remedy: w.Remedy}
		if w.Level == types.LevelError {
			findings[i].Level = doctor.Fail
		}
	}
	return findings
}

// printReport prints a line for each finding, with the remedy below it.
func printReport(w io.Writer, r doctor.Report, subject string) error {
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

func verdict(r doctor.Report, subject string) string {
	switch {
	case r.Failures > 0:
		return fmt.Sprintf("%d of %d checks failed, %d gave a warning.", r.Failures, len(r.Findings), r.Warnings)
	case r.Warnings > 0:
		return fmt.Sprintf("A %s can run here; %d of %d checks gave a warning.", subject, r.Warnings, len(r.Findings))
	}
	return "A " + subject + " can run here; all checks passed."
}
