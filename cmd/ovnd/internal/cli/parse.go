package cli

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/distribution/reference"
)

// ProxyPort is the default port of a proxy: SOCKS's port (RFC 1928 §3).
const ProxyPort = "1080"

// ListenAddr reads a local address to listen on: PORT, ADDR, ADDR:PORT or the path of
// a unix socket, which has a slash. PORT alone is one of localhost, which is 127.0.0.1 and ::1.
func ListenAddr(s string) (string, error) {
	if strings.Contains(s, "/") {
		return filepath.Abs(expandHome(s))
	}
	if _, err := strconv.ParseUint(s, 10, 16); err == nil {
		return "localhost:" + s, nil
	}
	if s == "localhost" {
		return "localhost:" + ProxyPort, nil
	}
	if addr, err := netip.ParseAddr(s); err == nil {
		return net.JoinHostPort(addr.String(), ProxyPort), nil
	}
	_, port, err := net.SplitHostPort(s)
	if err != nil {
		return "", fmt.Errorf("%q: want a port, ADDR:PORT or the path of a unix socket", s)
	}
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return "", fmt.Errorf("%q: %q is not a port from 0 to 65535", s, port)
	}
	return s, nil
}

// ParsePort reads a port from 1 to 65535.
func ParsePort(s string) (uint16, error) {
	n, err := strconv.ParseUint(s, 10, 16)
	if err != nil || n == 0 {
		return 0, fmt.Errorf("%q is not a port from 1 to 65535", s)
	}
	return uint16(n), nil
}

// IsImageReference reports whether name is a valid reference to an image.
func IsImageReference(name string) bool {
	_, err := reference.ParseNormalizedNamed(name)
	return err == nil
}

// shellSafe are the characters, besides letters and digits, that a shell does not
// interpret.
const shellSafe = "-_./:=@%+,"

// ShellQuote quotes a word for pasting into a shell.
func ShellQuote(word string) string {
	special := func(r rune) bool {
		lower := r >= 'a' && r <= 'z'
		upper := r >= 'A' && r <= 'Z'
		digit := r >= '0' && r <= '9'
		return !lower && !upper && !digit && !strings.ContainsRune(shellSafe, r)
	}
	if word != "" && !strings.ContainsFunc(word, special) {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}

// expandHome replaces a leading ~ by the user's home directory. A shell does not do
// that in --flag=~/directory, nor does a file with environment variables.
func expandHome(path string) string {
	if path != "~" && !strings.HasPrefix(filepath.ToSlash(path), "~/") {
		return path
	}
	home, err := os.UserHomeDir()
	if err != nil {
		return path
	}
	return filepath.Join(home, path[1:])
}

// daysAndWeeks matches the units that time.ParseDuration lacks, and what follows them. The digits
// are limited so that the result fits a time.Duration.
var daysAndWeeks = regexp.MustCompile(`^(?:(\d{1,3})w)?(?:(\d{1,4})d)?(.*)$`)

// ParseDuration is like [time.ParseDuration], and also reads days and weeks, as in 1w2d12h. An empty text is 0.
func ParseDuration(s string) (d time.Duration, ok bool) {
	parts := daysAndWeeks.FindStringSubmatch(s)
	if parts == nil {
		return 0, false
	}
	weeks, _ := strconv.Atoi(parts[1]) // empty: 0
	days, _ := strconv.Atoi(parts[2])
	d = time.Duration(7*weeks+days) * Day
	if parts[3] == "" {
		return d, true
	}
	rest, err := time.ParseDuration(parts[3])
	return d + rest, err == nil
}

// ParseTime reads a date, with or without the time of day and a zone. The default zone is local.
func ParseTime(s string, local *time.Location) (t time.Time, ok bool) {
	for _, layout := range []string{time.RFC3339, "2006-01-02T15:04:05", "2006-01-02T15:04", time.DateOnly} {
		if t, err := time.ParseInLocation(layout, strings.Replace(s, " ", "T", 1), local); err == nil {
			return t, true
		}
	}
	return t, false
}
