// Package top shows the live traffic of a node.
package top

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/moby/term"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/backoff"
)

// Config says what to show, and where.
type Config struct {
	Read     func(context.Context) (types.Counters, error)
	Interval time.Duration
	Filter   Filter
	Sort     string // one of [Orders]
	Out      io.Writer
}

// IsTerminal reports whether v is a terminal that can show a live table.
func IsTerminal(v any) bool {
	f, ok := v.(*os.File)
	return ok && term.IsTerminal(f.Fd()) && os.Getenv("TERM") != "dumb"
}

// Lines prints a line for each object at each interval, once if once is set, until ctx
// ends or the reader of the output has gone.
func Lines(ctx context.Context, cfg Config, once bool) error {
	tw := tabwriter.NewWriter(cfg.Out, 0, 1, 2, ' ', 0)
	titles := make([]string, 0, 4+len(columns))
	titles = append(titles, "TIME", "KIND", "NAME", "NETWORK")
	for _, c := range columns {
		titles = append(titles, c.title)
	}
	fmt.Fprintln(tw, strings.Join(titles, "\t"))
	return each(ctx, cfg, once, func(before, after *types.Counters) error {
		if before == nil {
			return nil // a rate takes two readings
		}
		list := rows(before, after)
		sortRows(list, cfg.Sort)
		for i := range list {
			r := &list[i]
			if !cfg.Filter.chooses(r) {
				continue
			}
			cells := []string{after.Time.Local().Format("15:04:05"), strings.ToLower(strings.TrimSuffix(sectionNames[r.section], "S")), r.name, cmp.Or(r.network, "-")}
			for _, c := range columns {
				cells = append(cells, cmp.Or(c.value(r), "-"))
			}
			fmt.Fprintln(tw, strings.Join(cells, "\t"))
		}
		return tw.Flush()
	})
}

// JSON prints the counters, an object in each line, at each interval.
func JSON(ctx context.Context, cfg Config, once bool) error {
	enc := json.NewEncoder(cfg.Out)
	return each(ctx, cfg, once, func(before, after *types.Counters) error {
		if once && before != nil {
			return nil
		}
		return enc.Encode(after)
	})
}

// each calls do with each reading and the previous one. With once it ends after the
// second reading.
func each(ctx context.Context, cfg Config, once bool, do func(before, after *types.Counters) error) error {
	var before *types.Counters
	for {
		after, err := cfg.Read(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if err == nil {
			err = do(before, &after)
		}
		done := once && before != nil
		if err != nil || done {
			return err
		}
		before = &after
		if !backoff.Sleep(ctx, cfg.Interval) {
			return nil
		}
	}
}
