package observe

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"text/template"
	"time"
	"unicode/utf8"

	units "github.com/docker/go-units"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// A flowPrinter prints flows by a template, or as a table that can go on.
type flowPrinter struct {
	out    io.Writer
	format *template.Template // nil: a table
	live   bool
	widths []int // of the columns so far; nil before the header
}

func newFlowPrinter(out io.Writer, format string, live bool) (p *flowPrinter, err error) {
	p = &flowPrinter{out: out, live: live}
	if format != "" && format != "table" {
		p.format, err = cli.ParseFormat(strings.NewReplacer(`\t`, "\t", `\n`, "\n").Replace(format))
	}
	return p, err
}

func (p *flowPrinter) print(flows []types.Flow) error {
	if p.format == nil {
		return p.printTable(flows)
	}
	for _, f := range flows {
		if err := p.format.Execute(p.out, f); err != nil {
			return fmt.Errorf("--format: %w", err)
		}
		if _, err := fmt.Fprintln(p.out); err != nil {
			return err
		}
	}
	return nil
}

func (p *flowPrinter) printTable(flows []types.Flow) error {
	var rows [][]string
	if p.widths == nil {
		rows = append(rows, []string{"FROM", "TO", "PORT", "VERDICT", "CONNECTIONS", "BYTES", "LAST"})
		p.widths = make([]int, len(rows[0])+1)
		if slices.ContainsFunc(flows, func(f types.Flow) bool { return len(f.Missing) > 0 }) {
			rows[0] = append(rows[0], "MISSING")
		}
		if p.live { // room for rows that come later
			copy(p.widths, []int{20, 20, 8, 9, 0, 7})
		}
	}
	for _, f := range flows {
		last := cli.Relative(f.Last.Add(min(time.Since(f.Last), 0))) // another node's clock may be ahead
		if p.live {
			last = f.Last.Local().Format(time.DateTime)
		}
		row := []string{f.From, f.To, f.PortText(), f.VerdictText(), withCommas(f.Connections), units.HumanSizeWithPrecision(float64(f.Bytes), 3), last}
		if len(f.Missing) > 0 {
			row = append(row, strings.Join(f.Missing, ","))
		}
		rows = append(rows, row)
	}
	for _, row := range rows {
		for i, cell := range row {
			p.widths[i] = max(p.widths[i], utf8.RuneCountInString(cell))
		}
	}
	var text strings.Builder
	for _, row := range rows {
		for i, cell := range row[:len(row)-1] {
			fmt.Fprintf(&text, "%-*s", p.widths[i]+cli.ColumnGap, cell)
		}
		fmt.Fprintln(&text, row[len(row)-1])
	}
	_, err := io.WriteString(p.out, text.String())
	return err
}

// withCommas returns a number such as 18,204.
func withCommas(n uint64) string {
	if n < 1000 {
		return fmt.Sprint(n)
	}
	return fmt.Sprintf("%s,%03d", withCommas(n/1000), n%1000)
}

// PrintFlows prints flows as `ovnd flows` does.
func PrintFlows(w io.Writer, flows []types.Flow) error { return (&flowPrinter{out: w}).print(flows) }
