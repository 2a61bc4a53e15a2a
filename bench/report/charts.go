package report

import (
	"math"
	"slices"

	"github.com/ovnd/ovnd/bench/report/canvas"
)

// A bar is a subject in a bar chart.
type bar struct {
	label  string
	isOvnd bool      // for its colour
	values []float64 // of the rounds
}

// A barChart has a horizontal bar from 0 to each median, the first at the top. A
// whisker shows the confidence interval, a dot each round.
type barChart struct {
	caption string
	bars    []bar
	limit   *Spread // drawn as a line across the bars; may be nil
}

const (
	rowHeight   = 32
	limitHeight = 14 // of the limit's label, above the bars
)

func (b barChart) height() float64 {
	height := 76 + rowHeight*float64(len(b.bars))
	if b.limit != nil {
		height += limitHeight
	}
	return height
}

func (b barChart) draw(to *canvas.Canvas, in frame) {
	lo, hi, wide := 0.0, 0.0, 0.0
	for _, b := range b.bars {
		low, high := whisker(Summarise(b.values))
		lo, hi = min(lo, low, slices.Min(b.values)), max(hi, high, slices.Max(b.values))
		wide = max(wide, canvas.TextWidth(b.label, textSize))
	}
	if b.limit != nil {
		lo, hi = min(lo, b.limit.Median), max(hi, b.limit.Median)
		in.top += limitHeight
	}
	if hi-lo < 1/drawable {
		hi = lo + 1
	}
	x := axis{lo: lo, hi: hi + 0.1*(hi-lo), caption: b.caption} // room for the last number
	in.left += wide + tickGap
	p := newArea(to, in, x, axis{lo: float64(len(b.bars)), hi: 0})
	p.drawX(true)
	for i, b := range b.bars {
		p.drawBar(b, float64(i)+0.5)
	}
	if b.limit != nil {
		p.drawLimit(*b.limit)
	}
	for i, b := range b.bars { // last, so that no line crosses a number
		p.drawLabels(b, float64(i)+0.5)
	}
}

// drawLimit draws a dashed line at the median, and its label above the area.
func (p *area) drawLimit(s Spread) {
	const dash, gap, above = 5, 4, 4
	x := p.at(s.Median, 0).X
	for y := p.in.top - above; y < p.in.bottom; y += dash + gap {
		p.to.Line(inkText, 1.4, canvas.Point{X: x, Y: y}, canvas.Point{X: x, Y: min(y+dash, p.in.bottom)})
	}
	text := "limit of ovnd's design: " + barNumber(s)
	x = min(x, p.in.right-canvas.TextWidth(text, textSize)/2)
	p.to.Text(canvas.Text{Text: text, Size: textSize, Ink: inkText, At: canvas.Point{X: x, Y: p.in.top - above - 5}, Part: 0.5})
}

// barNumber returns the median as text, marked if it is uncertain.
func barNumber(s Spread) string {
	if s.isVague() {
		return cell(s, false)
	}
	return number(s.Median)
}

// whisker returns the confidence interval, or an empty one if it is too wide to mean anything.
func whisker(s Spread) (low, high float64) {
	if s.isVague() {
		return s.Median, s.Median
	}
	return s.Low, s.High
}

// fillRow fills a rectangle of a height, from the middle of its left side to the x of its right side.
func (p *area) fillRow(ink canvas.Ink, left canvas.Point, right, height float64) {
	top, bottom := left.Y-height/2, left.Y+height/2
	p.to.Fill(ink, canvas.Point{X: left.X, Y: top}, canvas.Point{X: right, Y: top}, canvas.Point{X: right, Y: bottom}, canvas.Point{X: left.X, Y: bottom})
}

func (p *area) drawBar(b bar, y float64) {
	const height = 18
	s, ink := Summarise(b.values), inkPeer
	if b.isOvnd {
		ink = inkOvnd
	}
	if !s.isUnknown() {
		p.fillRow(ink, p.at(0, y), p.at(s.Median, y).X, height)
	}
	if !s.isVague() {
		p.to.Line(inkText, 1.5, p.at(s.Low, y), p.at(s.High, y))
	}
	for _, v := range b.values {
		p.to.Fill(inkText, canvas.Circle(p.at(v, y), 2)...)
	}
}

// drawLabels writes the subject to the left of its bar, and the median to the right.
func (p *area) drawLabels(b bar, y float64) {
	const down, padding = 4.3, 2 // down: from a line's middle to its baseline
	s := Summarise(b.values)
	_, high := whisker(s)
	text, at := barNumber(s), p.at(max(s.Max, high, 0), y)
	at.X += tickGap
	p.fillRow(inkPaper, canvas.Point{X: at.X - padding, Y: at.Y}, at.X+canvas.TextWidth(text, textSize)+padding, textSize+padding)
	p.to.Text(canvas.Text{Text: b.label, Size: textSize, Ink: inkText, At: canvas.Point{X: p.in.left - tickGap, Y: at.Y + down}, Part: 1})
	p.to.Text(canvas.Text{Text: text, Size: textSize, Ink: inkText, At: canvas.Point{X: at.X, Y: at.Y + down}})
}

// A line is a subject in a line chart. Its parts are not connected with each other.
type line struct {
	label string
	index int // of the subject, for its colour and marker
	parts [][]canvas.Point
}

// A lineChart has lines, with markers if there are few points.
type lineChart struct {
	x, y    axis
	lines   []line
	markers bool
}

const linesHeight = 350

func (l lineChart) draw(to *canvas.Canvas, in frame) {
	in.right -= l.drawLegend(to, in) + 2*margin
	p := newArea(to, in, l.x, l.y)
	p.drawY()
	p.drawX(false)
	for _, line := range l.lines {
		for _, part := range line.parts {
			points := make([]canvas.Point, len(part))
			for i, v := range part {
				points[i] = p.at(v.X, v.Y)
			}
			l.drawLine(to, line.index, points...)
		}
	}
}

func (l lineChart) drawLine(to *canvas.Canvas, index int, points ...canvas.Point) {
	to.Line(seriesInk(index), 1.8, points...)
	for _, at := range points {
		if l.markers {
			drawMarker(to, index, at)
		}
	}
}

// drawLegend draws the names of the lines at the right of the frame, and returns the
// width that they take.
func (l lineChart) drawLegend(to *canvas.Canvas, in frame) float64 {
	const sample, gap, height = 20, 5, 17
	text := 0.0
	for _, line := range l.lines {
		text = max(text, canvas.TextWidth(line.label, textSize))
	}
	left := in.right - text - gap - sample
	for i, line := range l.lines {
		y := in.top + height*(float64(i)+0.5)
		to.Line(seriesInk(line.index), 1.8, canvas.Point{X: left, Y: y}, canvas.Point{X: left + sample, Y: y})
		if l.markers {
			drawMarker(to, line.index, canvas.Point{X: left + sample/2, Y: y})
		}
		to.Text(canvas.Text{Text: line.label, Size: textSize, Ink: inkText, At: canvas.Point{X: left + sample + gap, Y: y + 4}})
	}
	return in.right - left
}

// drawMarker draws the marker of the i-th subject: filled or hollow, with a number
// of corners. So lines can be distinguished without colours.
func drawMarker(to *canvas.Canvas, i int, at canvas.Point) {
	const radius = 3.6
	var shape []canvas.Point
	switch i % 4 {
	case 0:
		shape = canvas.Circle(at, radius)
	case 1:
		shape = corners(at, radius, -1, -1, 1, -1, 1, 1, -1, 1, -1, -1)
	case 2:
		shape = corners(at, radius, 0, -1.2, 1.1, 0.8, -1.1, 0.8, 0, -1.2)
	case 3:
		shape = corners(at, radius, 0, -1.3, 1.3, 0, 0, 1.3, -1.3, 0, 0, -1.3)
	}
	if i/4%2 == 0 {
		to.Fill(seriesInk(i), shape...)
		return
	}
	to.Fill(inkPaper, shape...)
	to.Line(seriesInk(i), 1.2, shape...)
}

// corners returns the points at pairs of x and y around a centre, in units of radius.
func corners(centre canvas.Point, radius float64, xy ...float64) []canvas.Point {
	out := make([]canvas.Point, len(xy)/2)
	for i := range out {
		out[i] = canvas.Point{X: centre.X + radius*xy[2*i], Y: centre.Y + radius*xy[2*i+1]}
	}
	return out
}

// extent returns the smallest and largest value of both coordinates.
func extent(lines []line) (lo, hi canvas.Point) {
	lo, hi = canvas.Point{X: math.Inf(1), Y: math.Inf(1)}, canvas.Point{X: math.Inf(-1), Y: math.Inf(-1)}
	for _, l := range lines {
		for _, part := range l.parts {
			for _, p := range part {
				lo = canvas.Point{X: min(lo.X, p.X), Y: min(lo.Y, p.Y)}
				hi = canvas.Point{X: max(hi.X, p.X), Y: max(hi.Y, p.Y)}
			}
		}
	}
	return lo, hi
}
