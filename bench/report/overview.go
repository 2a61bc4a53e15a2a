package report

import "bytes"

// An overviewRow holds one metric of one benchmark for all subjects.
type overviewRow struct {
	title  string
	metric *Metric
	data   []datum // by subject
}

// unit returns the row's unit, with the direction that is better.
func (row *overviewRow) unit() string {
	switch row.metric.Better {
	case HigherIsBetter:
		return row.metric.label() + " ↑"
	case LowerIsBetter:
		return row.metric.label() + " ↓"
	}
	return row.metric.label()
}

// overview returns the main results, which fit one screen. If many benchmarks
// differ in one parameter only, it contains the last of them.
func (r *Report) overview() []overviewRow {
	const many = 3
	var out []overviewRow
	for _, family := range r.families() {
		if len(family) > many {
			family = family[len(family)-1:]
		}
		for _, b := range family {
			for _, m := range r.mainMetrics(b) {
				row := overviewRow{title: r.title(b, ""), metric: m}
				for _, s := range r.Subjects {
					row.data = append(row.data, datumOf(&s, b.result(s.Name), m))
				}
				out = append(out, row)
			}
		}
	}
	return out
}

// writeOverview writes the overview after the tables, because a terminal shows the
// end of the output.
func (r *Report) writeOverview(out *bytes.Buffer) {
	all := r.overview()
	if len(all) < 2 || len(r.Subjects) < 2 {
		return
	}
	head := []string{"", ""}
	for i := range r.Subjects {
		head = append(head, r.Subjects[i].label())
	}
	rows := [][]string{head}
	for _, o := range all {
		row := []string{o.title, o.unit()}
		for _, d := range o.data {
			if d.spread.N > 0 {
				d.text = d.spread.median()
			}
			row = append(row, d.text)
		}
		rows = append(rows, row)
	}
	out.WriteString("\nOverview: medians; ↑ higher is better, ↓ lower is better\n")
	writeCells(out, rows)
}
