package report

import (
	"fmt"
	"html"
	"image/color"
	"io"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/bench/report/canvas"
)

// A figure is a bar chart or a line chart, with a title above it and a legend on the
// right.
type figure struct {
	name     string // of its files, without extension, and of its element in a page
	title    string
	untitled bool     // do not draw the title
	desc     string   // description for readers who do not see the figure
	height   float64  // without title and footer
	footer   []string // lines below the plot; a long one is cut
	hasVague bool     // the plot has a "?"
	shows    []column // decides which warnings concern the figure
	plot     plot
	below    *figure // a second title and plot, above the footer; may be nil
}

// A plot is a barChart or a lineChart.
type plot interface {
	draw(to *canvas.Canvas, in frame)
}

const (
	figureWidth = 760
	margin      = 12
	pngScale    = 2 // pixels for each unit of a figure
	textSize    = 12
	titleSize   = 15
	titleLine   = 20 // height of a line of the title
	footerLine  = 17
)

var (
	inkText  = canvas.Ink{Light: rgb(0x1a1c20), Dark: "#e8e8ea"}
	inkPaper = canvas.Ink{Light: rgb(0xffffff), Dark: "#16181d"}
	inkFaint = canvas.Ink{Light: rgb(0x5a5f68), Dark: "#a5a9b2"}
	inkGrid  = canvas.Ink{Light: rgb(0xd9dce1), Dark: "#363a42"}
	// The colours of bars differ in lightness too, for colour-blind readers and for print.
	inkOvnd = canvas.Ink{Light: rgb(0x1b7fd4), Dark: "#3d9be9"}
	inkPeer = canvas.Ink{Light: rgb(0xc3c7ce), Dark: "#50555f"}
	// inkSeries are the subjects' colours in line charts: those of Okabe and Ito, which
	// colour-blind readers can distinguish, with a darker yellow on white.
	inkSeries = []canvas.Ink{
		{Light: rgb(0x767676), Dark: "#9a9a9a"},
		{Light: rgb(0x0072b2), Dark: "#56b4e9"},
		{Light: rgb(0xd55e00), Dark: "#f08a3c"},
		{Light: rgb(0x009e73), Dark: "#2ccf9f"},
		{Light: rgb(0xb5508a), Dark: "#e39bc5"},
		{Light: rgb(0x8a6d00), Dark: "#f0e442"},
		{Light: rgb(0x3b3f8f), Dark: "#a3a7f5"},
		{Light: rgb(0x7a3b12), Dark: "#c98f63"},
	}
)

func rgb(v uint32) color.RGBA {
	return color.RGBA{R: uint8(v >> 16), G: uint8(v >> 8), B: uint8(v), A: 0xff}
}

// seriesInk returns the colour of the i-th subject.
func seriesInk(i int) canvas.Ink { return inkSeries[i%len(inkSeries)] }

// wrap splits a text into lines that fit the figure.
func wrap(text string, size float64) (lines []string) {
	for i, word := range strings.Fields(text) {
		if last := len(lines) - 1; i > 0 && canvas.TextWidth(lines[last]+" "+word, size) < figureWidth-2*margin {
			lines[last] += " " + word
		} else {
			lines = append(lines, word)
		}
	}
	return lines
}

// A frame is the part of a figure that a plot may use.
type frame struct{ left, top, right, bottom float64 }

// draw draws each title with its plot, and then the footer.
func (f *figure) draw() *canvas.Canvas {
	c := &canvas.Canvas{Width: figureWidth}
	for part := f; part != nil; part = part.below {
		for _, line := range wrap(part.title, titleSize) {
			if !part.untitled {
				c.Text(canvas.Text{Text: line, Size: titleSize, Ink: inkText, At: canvas.Point{X: margin, Y: c.Height + margin + titleSize}})
				c.Height += titleLine
			}
		}
		top := c.Height + 2*margin
		c.Height += part.height
		part.plot.draw(c, frame{margin, top, c.Width - margin, c.Height - margin})
	}
	for _, text := range f.footer {
		if lines := wrap(text, textSize); len(lines) > 1 {
			text = lines[0] + "…" // in the margin
		}
		c.Height += footerLine
		c.Text(canvas.Text{Text: text, Size: textSize, Ink: inkFaint, At: canvas.Point{X: margin, Y: c.Height - margin + textSize/3}})
	}
	return c
}

// writePNG writes the figure in the colours for a white background.
func (f *figure) writePNG(w io.Writer) error { return f.draw().WritePNG(w, pngScale) }

// svg returns the figure as an element for a page that includes figureCSS.
func (f *figure) svg() string { return f.element("") }

// svgFile returns the figure as a complete SVG file.
func (f *figure) svgFile() string {
	return f.element("<style>" + figureCSS() + "svg{background:var(" + inkPaper.Variable() + "," + inkPaper.Hex() + ")}</style>")
}

// element returns the drawing with a name and a description.
func (f *figure) element(style string) string {
	c := f.draw()
	return fmt.Sprintf(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %[1]g %[2]g" width="%[1]g" height="%[2]g" `+
		`role="img" aria-labelledby="%[3]s-t %[3]s-d"><title id="%[3]s-t">%[4]s</title><desc id="%[3]s-d">%[5]s</desc>%[6]s%[7]s</svg>`+"\n",
		c.Width, c.Height, f.name, html.EscapeString(f.title), html.EscapeString(f.desc), style, c.SVG())
}

// figureCSS returns the style sheet with the figures' colours on black.
func figureCSS() string {
	var dark strings.Builder
	for _, i := range allInks() {
		fmt.Fprintf(&dark, "%s:%s;", i.Variable(), i.Dark)
	}
	return "@media (prefers-color-scheme:dark){:root{" + dark.String() + "}}"
}

func allInks() []canvas.Ink {
	return slices.Concat([]canvas.Ink{inkPaper, inkText, inkFaint, inkGrid, inkOvnd, inkPeer}, inkSeries)
}
