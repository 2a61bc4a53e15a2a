package benchmark

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/bench/report"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// A benchOutput has the options for the output of a report.
type benchOutput struct {
	asJSON, benchstat, markdown bool // instead of tables

	dir     string // "": none
	compare string // an older report's file; "": none

	old *report.Report // read from compare
}

func (o *benchOutput) addFlags(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.BoolVar(&o.asJSON, "json", false, "Print the report in JSON format (schema: bench/report/schema.json in the source)")
	flags.BoolVar(&o.benchstat, "benchstat", false, "Print in the format of benchstat")
	flags.StringVar(&o.dir, "out", "", "Also write the report into this directory: JSON, HTML, plots as SVG and PNG")
	flags.StringVar(&o.compare, "compare", "", "Compare with this older report (JSON)")
}

// prepare checks the options before the benchmark runs.
func (o *benchOutput) prepare() (err error) {
	if o.asJSON && o.benchstat || o.markdown && (o.asJSON || o.benchstat) {
		return errors.New("--json, --benchstat and --markdown exclude each other: choose one format")
	}
	if o.dir != "" {
		if err := os.MkdirAll(o.dir, 0o777); err != nil {
			return fmt.Errorf("--out: %w", err)
		}
	}
	if o.compare != "" {
		if o.old, err = readReport(o.compare); err != nil {
			return fmt.Errorf("--compare: %w", err)
		}
	}
	return nil
}

// write prints the report in the chosen format.
func (o *benchOutput) write(c *cli.CLI, r *report.Report) error {
	if o.dir != "" {
		if err := o.writeDir(r); err != nil {
			return fmt.Errorf("--out: %w", err)
		}
	}
	var err error
	switch {
	case o.asJSON:
		err = r.Write(c.Out)
	case o.benchstat:
		err = r.WriteBenchstat(c.Out)
	case o.markdown:
		err = r.WriteMarkdown(c.Out)
	default:
		err = r.WriteTable(c.Out)
	}
	if err != nil || o.old == nil {
		return err
	}
	to := c.Out
	if o.asJSON || o.benchstat || o.markdown {
		to = c.Err // the output is for a program
	}
	fmt.Fprintln(to)
	return report.Compare(o.old, r).WriteTable(to)
}

func (o *benchOutput) writeDir(r *report.Report) error {
	if _, err := r.WritePlots(o.dir); err != nil {
		return err
	}
	return errors.Join(
		writeTo(filepath.Join(o.dir, "report.json"), r.Write),
		writeTo(filepath.Join(o.dir, "report.txt"), r.WriteTable),
		writeTo(filepath.Join(o.dir, "benchstat.txt"), r.WriteBenchstat),
		writeTo(filepath.Join(o.dir, "report.html"), func(w io.Writer) error { return r.WriteHTML(w, o.old) }),
	)
}

func writeTo(path string, write func(io.Writer) error) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	return errors.Join(write(f), f.Close())
}
