package benchmark

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ovnd/ovnd/bench/report"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// A benchOutput has the options for the output of a report.
type benchOutput struct {
	asJSON, benchstat, markdown bool // instead of tables

	dir        string  // "": none
	compare    string  // an older report's file; "": none
	failOnLoss float64 // percent
	flags      *pflag.FlagSet

	old *report.Report // read from compare
}

func (o *benchOutput) addFlags(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.BoolVar(&o.asJSON, "json", false, "Print the report in JSON format (schema: bench/report/schema.json in the source)")
	flags.BoolVar(&o.benchstat, "benchstat", false, "Print in the format of benchstat")
	flags.StringVar(&o.dir, "out", "", "Also write the report into this directory: JSON, HTML, a summary picture, and plots as SVG and PNG")
	flags.StringVar(&o.compare, "compare", "", "Compare with this older report (JSON)")
	flags.Float64Var(&o.failOnLoss, "fail-on-loss", 0, "With --compare, fail if a main result of ovnd is significantly worse by more than this percentage, or cannot be judged")
	o.flags = flags
}

// prepare checks the options before the benchmark runs.
func (o *benchOutput) prepare() (err error) {
	if o.asJSON && o.benchstat || o.markdown && (o.asJSON || o.benchstat) {
		return errors.New("--json, --benchstat and --markdown exclude each other: choose one format")
	}
	if o.flags.Changed("fail-on-loss") && (o.compare == "" || !(o.failOnLoss >= 0)) {
		return errors.New("--fail-on-loss needs a percentage from 0 up, and --compare with an older report")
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
		files, err := o.writeDir(r)
		if err != nil {
			return fmt.Errorf("--out: %w", err)
		}
		defer fmt.Fprintf(c.Err, "Wrote %s.\n", files)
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
	comparison := report.Compare(o.old, r)
	if err := comparison.WriteTable(to); err != nil || !o.flags.Changed("fail-on-loss") {
		return err
	}
	if losses := comparison.Losses(o.failOnLoss / 100); len(losses) > 0 {
		return fmt.Errorf("worse by more than %g %%, or impossible to judge:\n%s", o.failOnLoss, strings.Join(losses, "\n"))
	}
	return nil
}

// writeDir writes the files of --out, and returns their names as a text.
func (o *benchOutput) writeDir(r *report.Report) (string, error) {
	plots, err := r.WritePlots(o.dir)
	if err != nil {
		return "", err
	}
	var names []string
	for name, write := range map[string]func(io.Writer) error{
		"report.json": r.Write, "report.txt": r.WriteTable, "benchstat.txt": r.WriteBenchstat,
		"report.html": func(w io.Writer) error { return r.WriteHTML(w, o.old) },
	} {
		names = append(names, filepath.Join(o.dir, name))
		err = errors.Join(err, writeTo(filepath.Join(o.dir, name), write))
	}
	slices.Sort(names)
	if slices.Contains(plots, "summary.png") {
		names = slices.Insert(names, 0, filepath.Join(o.dir, "summary.png"))
	}
	return strings.Join(names, ", ") + " and " + filepath.Join(o.dir, "plot-*"), err
}

func writeTo(path string, write func(io.Writer) error) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	return errors.Join(write(f), f.Close())
}
