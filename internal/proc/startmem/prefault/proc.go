//go:build linux

package prefault

import "syscall"

// This file does without os, strings and strconv, which Go initializes after a hundred other packages.

// readStart returns the fields of the first lines of a file, or none.
func readStart(path string) [][]string {
	fd, err := syscall.Open(path, syscall.O_RDONLY|syscall.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	var text [1024]byte
	n, _ := syscall.Read(fd, text[:])
	_ = syscall.Close(fd)
	return splitLines(string(text[:max(n, 0)]))
}

// splitLines returns the fields of each complete line. Spaces and hyphens separate them.
func splitLines(text string) (lines [][]string) {
	var fields []string
	start := 0
	for i, c := range text {
		if c != ' ' && c != '-' && c != '\n' {
			continue
		}
		if start < i {
			fields = append(fields, text[start:i])
		}
		start = i + 1
		if c == '\n' {
			lines, fields = append(lines, fields), nil
		}
	}
	return lines
}

// number parses the kernel's digits in base 10 or 16.
func number(digits string, base uintptr) (n uintptr) {
	for _, c := range digits {
		if c >= 'a' {
			c += '0' + 10 - 'a'
		}
		n = n*base + uintptr(c-'0')
	}
	return n
}

// freeHugePages reads /proc/buddyinfo. A line has "Node 0, zone Normal", then the number of free blocks of each order.
func freeHugePages(buddyinfo [][]string) (count uintptr) {
	const hugeOrder = 9
	for _, fields := range buddyinfo {
		for larger, blocks := range fields[min(4+hugeOrder, len(fields)):] {
			count += number(blocks, 10) << larger
		}
	}
	return count
}

// firstCode returns the first mapping "START-END r-xp" of proc_pid_maps(5). A program lies below its libraries.
func firstCode(maps [][]string) (start, end uintptr) {
	for _, fields := range maps {
		if len(fields) > 3 && fields[3] == "xp" {
			return number(fields[0], 16), number(fields[1], 16)
		}
	}
	return 0, 0
}
