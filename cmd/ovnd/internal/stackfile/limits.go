package stackfile

import (
	"cmp"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// The limits of a project. Each is checked before the work that it bounds: the library needs about 0.1 ms for a value,
// and its merges take quadratic time.
const (
	maxFileSize    = cli.MaxCheckedFile
	maxDepth       = 100 // of YAML, of include and of extends
	maxDocuments   = 64  // that are merged with each other
	maxListEntries = 10_000
	maxServices    = 2000
	maxEnvLines    = 100_000
	// specialFileTime is the time in which a named pipe or a device has to end.
	specialFileTime = time.Second
)

// A quota limits a sum over all files of a project.
type quota struct {
	used, limit int
	what        string // the unit, and the remedy
}

func (q *quota) spend(n int) error {
	if q.used += n; q.used > q.limit {
		return fmt.Errorf("the files have more than %d %s", q.limit, q.what)
	}
	return nil
}

type quotas struct {
	files, separators, values, bytes, ports quota
}

func newQuotas() *quotas {
	return &quotas{
		files:      quota{limit: 1000, what: "files in include and extends: include each file once"},
		separators: quota{limit: 500_000, what: "lines, entries and separators: is it the right file?"},
		values:     quota{limit: 100_000, what: "values and variables, with each use of an alias or of extends: split the stack"},
		bytes:      quota{limit: 64 << 20, what: "bytes, with each use of an alias or a variable: look for one that repeats others"},
		ports:      quota{limit: 1 << 15, what: "ports: publish smaller ranges, or use the network host"},
	}
}

// spendSeparators bounds the nodes that the YAML parser can make of a text. Each needs one of these characters.
func (q *quotas) spendSeparators(text string) error {
	count := 0
	for _, separator := range "\n\u0085\u2028\u2029,:-?[{" {
		count += strings.Count(text, string(separator))
	}
	return q.separators.spend(count)
}

// withDefault matches the start of a variable with a default or an error message.
var withDefault = regexp.MustCompile(`\$\{\w+:?[-+?]`)

// spendVariables bounds the time for the variables of a text. For each one with a default, the library scans the rest
// of the line again.
func (q *quotas) spendVariables(text string) error {
	const bytesPerValue = 50 // take as long as a value
	if err := q.values.spend(strings.Count(text, "$")); err != nil {
		return err
	}
	for line := range strings.Lines(text) {
		rescans := max(len(withDefault.FindAllStringIndex(line, -1))-1, 0)
		if err := q.values.spend(rescans * (len(line) / bytesPerValue)); err != nil {
			return err
		}
	}
	return nil
}

var portRange = regexp.MustCompile(`(\d{1,5})-(\d{1,5})`)

// spendPorts counts the ports of a service, before the library expands their ranges.
func (q *quotas) spendPorts(service mapping) error {
	entries, _ := service["ports"].([]any)
	total := 0
	for _, entry := range entries {
		if long, ok := entry.(mapping); ok {
			entry = long["published"]
		}
		count := 1
		for _, found := range portRange.FindAllStringSubmatch(fmt.Sprint(entry), 2) {
			first, _ := strconv.Atoi(found[1]) // both are digits
			last, _ := strconv.Atoi(found[2])
			count = max(count, last-first+1)
		}
		total += count
	}
	return q.ports.spend(total)
}

// spendCopy counts a copy of a decoded value.
func (q *quotas) spendCopy(value any) error {
	text, _ := value.(string)
	if err := cmp.Or(q.values.spend(1), q.bytes.spend(len(text))); err != nil {
		return err
	}
	children, _ := value.([]any)
	if m, ok := value.(mapping); ok {
		children = slices.Collect(maps.Values(m))
	}
	for _, child := range children {
		if err := q.spendCopy(child); err != nil {
			return err
		}
	}
	return nil
}

// readFile reads a file that another one names, and counts its bytes. All such files come this way.
func (q *quotas) readFile(path string) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	read := readSpecial
	if info.Mode().IsRegular() || isShellPipe(path, info) {
		read = readPath
	}
	data, err := read(path)
	if err != nil {
		return nil, err
	}
	return data, at(cli.ShortPath(path), q.bytes.spend(len(data)))
}

// readSpecial reads a file that may never end.
func readSpecial(path string) ([]byte, error) {
	type result struct {
		data []byte
		err  error
	}
	done := make(chan result, 1)
	go func() { // nothing interrupts the opening of a named pipe, so this may last until the command ends
		data, err := readPath(path)
		done <- result{data, err}
	}()
	select {
	case r := <-done:
		return r.data, r.err
	case <-time.After(specialFileTime):
		return nil, fmt.Errorf("%s is a pipe or device that has not ended within %v: name a regular file", cli.ShortPath(path), specialFileTime)
	}
}

// isShellPipe reports whether a file is a pipe that the user has given to this command. Its writer may ask for a password.
func isShellPipe(path string, info fs.FileInfo) bool {
	dir := filepath.Dir(path)
	isInherited := path == "/dev/stdin" || dir == "/dev/fd" || dir == "/proc/self/fd"
	return isInherited && info.Mode()&fs.ModeNamedPipe != 0
}

func readPath(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return readLimited(cli.ShortPath(path), f)
}

func readLimited(name string, from io.Reader) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(from, maxFileSize+1))
	if len(data) > maxFileSize {
		return nil, fmt.Errorf("%s: a stack file has at most %d MiB, and so has each file that it names: is it the right file?", name, maxFileSize>>20)
	}
	return data, err
}
