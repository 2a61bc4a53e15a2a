package status

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"unicode/utf8"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// lessNeeded are the columns of `status` that a narrow terminal leaves out, in this order.
var lessNeeded = []string{
	"VXLAN ID", "PACKETS IN", "PACKETS OUT", "ID", "MTU", "HERE", "NODE ID", "EPOCH", "KEYS", "POLICY", "DIRECT", "WAY", "FAILED TURNS",
	"AUTHENTICATED", "OPEN", "PEERS", "ENDPOINTS", "NETWORKS", "SEALED", "OPENED",
}

// printFitted prints the status on a terminal. Its tables have only the columns that fit.
func printFitted(w io.Writer, s types.Status, width int) error {
	var all strings.Builder
	printTables(&all, s)
	tw := tabwriter.NewWriter(w, 0, 1, cli.ColumnGap, ' ', 0)
	for i, table := range strings.Split(strings.TrimSuffix(all.String(), "\n"), "\n\n") {
		if i > 0 { // the node's own lines come first
			table = "\n" + fitTable(table, width)
		}
		fmt.Fprintln(tw, table)
	}
	if err := tw.Flush(); err != nil {
		return err
	}
	printDrops(w, s)
	return nil
}

// fitTable removes columns from a table until its rows fit the width, as far as lessNeeded
// allows.
func fitTable(table string, width int) string {
	var rows [][]string
	for line := range strings.SplitSeq(table, "\n") {
		rows = append(rows, strings.Split(line, "\t"))
	}
	for _, title := range lessNeeded {
		if tableWidth(rows) < width {
			break
		}
		at := slices.Index(rows[0], title)
		if at < 0 {
			continue
		}
		columns := len(rows[0])
		for i, row := range rows {
			if len(row) == columns || at < len(row)-1 { // the last cell of a short row is a text
				rows[i] = slices.Delete(row, at, at+1)
			}
		}
	}
	lines := make([]string, len(rows))
	for i, row := range rows {
		lines[i] = strings.Join(row, "\t")
	}
	return strings.Join(lines, "\n")
}

// tableWidth returns the width of the table with aligned columns.
func tableWidth(rows [][]string) (width int) {
	widths := make([]int, len(rows[0]))
	for _, row := range rows {
		if len(row) != len(widths) {
			continue // a text takes the place of the last columns
		}
		for i, cell := range row {
			widths[i] = max(widths[i], utf8.RuneCountInString(cell))
		}
	}
	for _, w := range widths {
		width += w + cli.ColumnGap
	}
	return width - cli.ColumnGap
}
