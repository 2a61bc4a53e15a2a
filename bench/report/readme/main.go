// Readme writes the results of a run into the generated section of a document, and its headline into that of a
// second one. "make performance" runs it:
//
//	go run ./bench/report/readme run.json docs/reference/performance.md README.md
package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/ovnd/ovnd/bench/report"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "readme:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) != 2 && len(args) != 3 {
		return errors.New("usage: readme RUN.json DOCUMENT.md [README.md]")
	}
	in, err := os.Open(args[0])
	if err != nil {
		return err
	}
	defer in.Close()
	r, err := report.Read(in)
	if err != nil {
		return fmt.Errorf("%s: %w", args[0], err)
	}
	var section bytes.Buffer
	if err := r.WriteMarkdown(&section); err != nil {
		return err
	}
	if len(args) == 3 {
		if err := writeHeadline(r, args[2]); err != nil {
			return err
		}
	}
	return replaceSection(args[1], section.Bytes())
}

func writeHeadline(r *report.Report, path string) error {
	if err := r.Write(io.Discard); err != nil { // it calculates the ratios
		return err
	}
	sentence, err := headline(r)
	if err != nil {
		return err
	}
	return replaceSection(path, []byte(sentence))
}

func replaceSection(path string, section []byte) error {
	doc, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	updated, err := report.ReplaceSection(doc, section)
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return os.WriteFile(path, updated, 0o666)
}
