//go:build linux

package stackfile

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// repeat joins texts that have the number of each as %[1]d, and the next one as %[2]d.
func repeat(count int, format string) string {
	var text strings.Builder
	for i := range count {
		fmt.Fprintf(&text, format+"%.0[3]s", i, i+1, "")
	}
	return text.String()
}

// cpuTime is the time that this process has computed. Unlike the clock it does not depend on the machine's load.
func cpuTime(t *testing.T) time.Duration {
	var usage unix.Rusage
	check(t, unix.Getrusage(unix.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano())
}

// runQuickly is run for a file that has to be refused within 2 s.
func (c fileCase) runQuickly(t *testing.T) {
	before := cpuTime(t)
	c.run(t)
	if took := cpuTime(t) - before; took > 2*time.Second {
		t.Errorf("it took %v", took)
	}
}

// These are the ways in which a stack names a file. Each has FILE in place of its path.
var (
	yamlUsers = map[string]string{
		"include": "include: [FILE]",
		"extends": "services: {a: {extends: {file: FILE, service: web}}}",
	}
	envUsers = map[string]string{
		"env_file":            "services: {a: {image: x, env_file: FILE}}",
		"label_file":          "services: {a: {image: x, label_file: FILE}}",
		"env_file of include": "include: [{path: i.yaml, env_file: FILE}]",
	}
	otherUsers = map[string]string{
		"secret": "services: {a: {image: x, secrets: [s]}}\nsecrets: {s: {file: FILE}}",
		"config": "services: {a: {image: x, configs: [c]}}\nconfigs: {c: {file: FILE}}",
	}
)

// naming returns a case in which a.yaml names a file.
func naming(user, path, content, want string) fileCase {
	files := []string{"a.yaml", strings.ReplaceAll(user, "FILE", path), "i.yaml", "services: {}", "named", content}
	return fileCase{dialect: Compose, files: files, want: []string{"error: ", want}}
}

func TestLimitsOfYAML(t *testing.T) {
	const service = "services: {web: {image: x, %s}}\n"
	for name, c := range map[string]struct{ content, want string }{
		"a million keys":   {repeat(1_000_000, "k%[1]d: 1\n"), "lines, entries and separators"},
		"many values":      {"x-a:\n" + repeat(110_000, " k%[1]d: 1\n"), "100000 values"},
		"deep nesting":     {"x-a: " + strings.Repeat("[", 5000) + strings.Repeat("]", 5000), "nested more than 100 deep"},
		"an alias itself":  {"x-a: &a {b: *a}", "contains itself"},
		"doubling aliases": {"x-0: &a0 [a]\n" + repeat(40, "x-%[2]d: &a%[2]d [*a%[1]d, *a%[1]d]\n"), "100000 values"},
		"doubling merges":  {"x-0: &a0 {}\n" + repeat(40, "x-%[2]d: &a%[2]d {<<: [*a%[1]d, *a%[1]d]}\n"), "100000 values"},
		"a repeated text":  {"x-a: &a " + strings.Repeat("a", 1<<20) + "\nx-b: [" + strings.Repeat("*a,", 100) + "]", "bytes, with each use"},
		"many defaults":    {"x-a: " + strings.Repeat("${A:-b}", 10_000), "values and variables"},
		"a range of ports": {fmt.Sprintf(service, `ports: ["10000-60000:10000-60000"]`), "32768 ports"},
		"a list of ports":  {fmt.Sprintf(service, "ports: ["+repeat(50_000, "%[2]d,")+"]"), "more than 10000 entries"},
		"many services":    {"services:\n" + repeat(2001, " s%[1]d: {image: x}\n"), "at most 2000 services"},
	} {
		t.Run(name, fileCase{files: []string{"a.yaml", c.content}, want: []string{"error: a.yaml", c.want}}.runQuickly)
		for key, user := range yamlUsers {
			t.Run(name+" in "+key, naming(user, "named", c.content, c.want).runQuickly)
		}
	}
}

func TestLimitsOfEnvFiles(t *testing.T) {
	for name, c := range map[string]struct{ content, want string }{
		"doubling variables": {"A0=ab\n" + repeat(60, "A%[2]d=${A%[1]d}${A%[1]d}\n"), "bytes, with each use"},
		"a million keys":     {repeat(1_000_000, "A%[1]d=1\n"), "at most 100000 lines"},
		"nested defaults":    {"A=" + strings.Repeat("${A:-", 10_000) + strings.Repeat("}", 10_000), "values and variables"},
	} {
		want := []string{"error: ", c.want}
		t.Run(name, fileCase{dialect: Compose, files: append(web(""), ".env", c.content), want: want}.runQuickly)
		t.Run(name+" beside an included file", fileCase{files: []string{"a.yaml", "include: [b/i]", "b/i", "services: {}", "b/.env", c.content}, want: want}.runQuickly)
		t.Run(name+" that do not count", fileCase{files: append(web(""), ".env", c.content), want: []string{"s_web"}}.runQuickly)
		for key, user := range envUsers {
			t.Run(name+" in "+key, naming(user, "named", c.content, c.want).runQuickly)
		}
	}
}

func TestFilesWithoutEnd(t *testing.T) {
	huge := t.TempDir() + "/huge"
	check(t, os.WriteFile(huge, nil, 0o600))
	check(t, os.Truncate(huge, 1<<36))
	for _, users := range []map[string]string{yamlUsers, envUsers, otherUsers} {
		for key, user := range users {
			t.Run(key, naming(user, huge, "", "at most 16 MiB").runQuickly)
			t.Run(key+" of a device", naming(user, "/dev/zero", "", "/dev/zero").runQuickly) // by size or by time
		}
	}
	pipe := t.TempDir() + "/pipe"
	check(t, unix.Mkfifo(pipe, 0o600))
	t.Run("a pipe without a writer", naming(envUsers["env_file"], pipe, "", "has not ended within 1s").runQuickly)
	check(t, os.WriteFile(pipe, nil, 0)) // ends the abandoned read

	r, w, err := os.Pipe()
	check(t, err)
	defer r.Close()
	fmt.Fprint(w, "A=piped")
	w.Close()
	t.Run("a pipe of the shell", fileCase{files: web(fmt.Sprint("env_file: /dev/fd/", r.Fd())), want: []string{"A=piped"}}.run)
}

func TestLimitsOfReferences(t *testing.T) {
	doubling := []string{"a.yaml", "include: [i0]", "i40", "services: {}"}
	for i := range 40 {
		doubling = append(doubling, fmt.Sprint("i", i), fmt.Sprintf("include: [i%d, i%[1]d]", i+1))
	}
	large := "services:\n base: {image: x, environment: {" + repeat(1000, "A%[1]d: b,") + "}}\n"
	for _, c := range []fileCase{
		{"a cycle of include", Swarm, []string{"a.yaml", "include: [i]", "i", "include: [{path: [j, a.yaml]}]", "j", "{}"}, []string{"error: include has a cycle: a.yaml -> i -> a.yaml"}},
		{"a cycle of extends", Swarm, append(web("extends: {file: i, service: b}"), "i", "services: {b: {extends: {file: a.yaml, service: web}}}"), []string{"error: ", "there is a cycle"}},
		{"doubling includes", Swarm, doubling, []string{"error: ", "1000 files"}},
		{"a chain of extends", Swarm, []string{"a.yaml", "services:\n" + repeat(1000, " s%[1]d: {extends: s%[2]d}\n")}, []string{"error: ", "shorten the chain"}},
		{"copies by extends", Swarm, []string{"a.yaml", large + repeat(1000, " s%[1]d: {extends: base}\n")}, []string{"error: ", "100000 values"}},
		{"many documents", Compose, []string{"a.yaml", strings.Repeat("---\nservices: {}\n", 100)}, []string{"error: ", "at most 64 files and documents"}},
	} {
		t.Run(c.name, c.runQuickly)
	}
}
