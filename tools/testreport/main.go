// Command testreport judges the tests of a whole CI run, by the events of "go test -json".
//
//	testreport [-flaky FILE] DIRECTORY
//	testreport -skipped DIRECTORY
//
// DIRECTORY has a file for each test command, in which gotestsum has run each failed test a second time. A test that
// passes then is flaky. testreport prints its first log, and writes its name to FILE. It exits with status 1 for:
//
//   - a test that has failed twice, or a package that has failed outside its tests;
//   - a data race, a panic or a timeout of go test, also in a test that passed later;
//   - more than two flaky tests.
//
// It also counts the tests of each tier, and lists those that were skipped for another reason in all commands.
//
// With -skipped it only prints the arguments with which "go test" runs the skipped tests, one on each line.
package main

import (
	"flag"
	"fmt"
	"os"
	"strings"
)

func main() {
	flakyFile := flag.String("flaky", os.DevNull, "`file` for the names of the flaky tests")
	onlySkipped := flag.Bool("skipped", false, "print the arguments of go test for the skipped tests")
	flag.Parse()
	if flag.NArg() != 1 {
		fmt.Fprintln(os.Stderr, "usage: testreport [-flaky FILE | -skipped] DIRECTORY")
		os.Exit(2)
	}
	if err := run(flag.Arg(0), *flakyFile, *onlySkipped); err != nil {
		fmt.Fprintln(os.Stderr, "testreport:", err)
		os.Exit(1)
	}
}

func run(dir, flakyFile string, onlySkipped bool) error {
	commands, err := readAll(dir)
	if err != nil {
		return err
	}
	if onlySkipped {
		fmt.Println(strings.Join(skippedArgs(commands), "\n"))
		return nil
	}
	printTiers(os.Stdout, commands)
	v := judge(commands)
	if err := os.WriteFile(flakyFile, []byte(v.summary()), 0o600); err != nil {
		return err
	}
	fmt.Print(v.logs.String())
	return v.err()
}
