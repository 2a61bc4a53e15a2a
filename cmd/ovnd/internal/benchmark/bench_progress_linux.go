package benchmark

import (
	"fmt"
	"io"
	"time"

	"github.com/ovnd/ovnd/bench"
	"github.com/ovnd/ovnd/bench/report"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// A benchProgress shows the progress of a benchmark: one line on a terminal that it
// overwrites or, with --verbose, a line for each interval and result, as iperf3 does.
type benchProgress struct {
	w       io.Writer
	line    bool // there is a terminal to write over
	verbose bool
	begun   time.Time

	now   string // the current measurement
	drawn bool
}

func newBenchProgress(w io.Writer, verbose bool) *benchProgress {
	return &benchProgress{w: cli.Underlying(w), line: !verbose && cli.OutStream(w).IsTerminal(), verbose: verbose, begun: time.Now()}
}

func (p *benchProgress) hooks() bench.Progress {
	if !p.line && !p.verbose {
		return bench.Progress{}
	}
	return bench.Progress{Begin: p.begin, Interval: p.interval, End: p.end}
}

// overwrite moves to the start of a terminal's line and clears it.
const overwrite = "\r\x1b[K"

// clear removes the line.
func (p *benchProgress) clear() {
	if p.drawn {
		fmt.Fprint(p.w, overwrite)
		p.drawn = false
	}
}

func (p *benchProgress) begin(done, of int, benchmark, subject string, round int) {
	p.now = fmt.Sprintf("%d/%d%s  %s on %s, round %d", done+1, of, p.left(done, of), benchmark, subject, round+1)
	p.draw("")
}

// left estimates the remaining time.
func (p *benchProgress) left(done, of int) string {
	if p.verbose || done < of/20+2 {
		return ""
	}
	rest := time.Since(p.begun) / time.Duration(done) * time.Duration(of-done)
	return fmt.Sprintf(" (%v left)", rest.Round(time.Second))
}

func (p *benchProgress) draw(figures string) {
	if p.line {
		fmt.Fprint(p.w, overwrite, p.truncate(figures))
		p.drawn = true
	} else if figures == "" {
		fmt.Fprintln(p.w, p.now)
	}
}

// truncate cuts the line to the terminal's width. It keeps the figures and cuts the names.
func (p *benchProgress) truncate(figures string) string {
	_, width := cli.OutStream(p.w).GetTtySize()
	now, after, wide := []rune(p.now), []rune(figures), int(width)-1 // the last column would wrap
	if wide <= 0 || len(now)+len(after) <= wide {
		return p.now + figures
	}
	if room := wide - len(after) - 1; room > 0 {
		return string(now[:room]) + "…" + figures
	}
	return string(append(now, after...)[:wide])
}

func (p *benchProgress) interval(from, to time.Duration, bytes, packets uint64) {
	seconds := (to - from).Seconds()
	rates := withPrefix(float64(bytes)*8/seconds, 1000) + "bits/sec"
	if packets > 0 {
		rates += "  " + withPrefix(float64(packets)/seconds, 1000) + "pps"
	}
	if p.verbose { // as iperf3 does
		fmt.Fprintf(p.w, "  %5.2f-%-5.2f sec  %8sBytes  %s\n", from.Seconds(), to.Seconds(), withPrefix(float64(bytes), 1024), rates)
	} else {
		p.draw(": " + rates)
	}
}

// withPrefix formats v with the prefix of a unit that shows at least three digits. A prefix multiplies by step.
func withPrefix(v, step float64) string {
	prefixes := []string{"", "k", "M", "G"}
	for v >= step && len(prefixes) > 1 {
		v, prefixes = v/step, prefixes[1:]
	}
	return fmt.Sprintf("%5.2f %s", v, prefixes[0])
}

func (p *benchProgress) end(b *report.Benchmark, _ string, r *report.Round) {
	if !p.verbose {
		return
	}
	if r.Failed != "" {
		fmt.Fprintln(p.w, "  failed: "+r.Failed)
		return
	}
	fmt.Fprint(p.w, "  ")
	for _, m := range b.Metrics {
		if v, ok := r.Values[m.Name]; ok {
			fmt.Fprintf(p.w, "%s %.4g %s  ", m.Name, v, m.Unit)
		}
	}
	fmt.Fprintln(p.w)
}
