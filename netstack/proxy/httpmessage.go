package proxy

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
)

// This file reads HTTP/1 messages without changing them. Package net/http decides what a head means,
// but would not write it as it was: it sorts and renames fields, adds some, and escapes URLs anew.

// maxHead limits the start line and the fields of a message together, in bytes.
const maxHead = http.DefaultMaxHeaderBytes

var errHeadTooLarge = fmt.Errorf("the header has more than %d bytes", maxHead)

// proxyFields are meant for this proxy, or would seem to come from it.
var proxyFields = []string{"proxy-authorization", "proxy-authenticate", "proxy-connection"}

// readLine returns a line of at most limit bytes, with its end.
func readLine(in *bufio.Reader, limit int) ([]byte, error) {
	var line []byte
	for {
		part, err := in.ReadSlice('\n')
		line = append(line, part...)
		if len(line) > limit {
			return nil, errHeadTooLarge
		}
		if !errors.Is(err, bufio.ErrBufferFull) {
			return line, err
		}
	}
}

func isBlank(line []byte) bool { return len(bytes.TrimRight(line, "\r\n")) == 0 }

// readStartLine returns the first line of a message. It skips empty ones (RFC 9112 §2.2).
func readStartLine(in *bufio.Reader) ([]byte, error) {
	for {
		line, err := readLine(in, maxHead)
		if err != nil || !isBlank(line) {
			return line, err
		}
	}
}

// readFields returns at most limit bytes of header or trailer fields, with the empty line that ends them.
func readFields(in *bufio.Reader, limit int) (fields []byte, err error) {
	for {
		line, err := readLine(in, limit-len(fields))
		fields = append(fields, line...)
		if err != nil || isBlank(line) {
			return fields, err
		}
	}
}

// withoutProxyFields returns fields without the lines of proxyFields.
func withoutProxyFields(fields []byte) (kept []byte) {
	drop := false
	for line := range bytes.Lines(fields) {
		if continues := line[0] == ' ' || line[0] == '\t'; !continues {
			drop = slices.Contains(proxyFields, fieldName(line))
		}
		if !drop {
			kept = append(kept, line...)
		}
	}
	return kept
}

// fieldName returns the name in a line of a header, in lower case.
func fieldName(line []byte) string {
	name, _, _ := bytes.Cut(line, []byte(":"))
	return strings.ToLower(string(bytes.TrimSpace(name)))
}

// An httpRequest is the head of a request. Its body is still in the client's connection.
type httpRequest struct {
	*http.Request           // for an absolute URL, without path and query
	path          string    // of an absolute URL, with the query, as sent
	fields        []byte    // as sent
	upstream      *Upstream // nil: the request goes to its server
}

func readRequestHead(in *bufio.Reader) (*httpRequest, error) {
	line, err := readStartLine(in)
	if err != nil {
		return nil, err
	}
	words := strings.Split(string(line), " ")
	if len(words) != 3 {
		return nil, errors.New("the first line is not METHOD URL VERSION")
	}
	r := new(httpRequest)
	if r.fields, err = readFields(in, maxHead-len(line)); err != nil {
		return nil, err
	}
	words[1], r.path = cutPath(words[1]) // whether the path is valid is up to the server
	head := strings.Join(words, " ") + string(r.fields)
	r.Request, err = http.ReadRequest(bufio.NewReader(strings.NewReader(head)))
	return r, err
}

// cutPath splits an absolute URL after its host and port. It leaves other targets whole.
func cutPath(target string) (origin, path string) {
	_, rest, absolute := strings.Cut(target, "://")
	i := strings.IndexAny(rest, "/?#")
	if !absolute || strings.HasPrefix(target, "/") || i < 0 {
		return target, ""
	}
	return target[:len(target)-len(rest)+i], rest[i:]
}

// forServer returns the head as the client would have sent it without a proxy (RFC 9112 §3.2).
func (r *httpRequest) forServer() []byte {
	target := r.path
	switch {
	case target == "" && r.Method == http.MethodOptions:
		target = "*"
	case !strings.HasPrefix(target, "/"):
		target = "/" + target
	}
	if r.upstream != nil {
		target = "http://" + r.URL.Host + r.path
	}
	head := fmt.Appendf(nil, "%s %s %s\r\n", r.Method, target, r.Proto)
	if r.upstream != nil && r.upstream.Authorization != "" {
		head = fmt.Appendf(head, "Proxy-Authorization: %s\r\n", r.upstream.Authorization)
	}
	if !slices.ContainsFunc(slices.Collect(bytes.Lines(r.fields)), func(line []byte) bool { return fieldName(line) == "host" }) {
		head = fmt.Appendf(head, "Host: %s\r\n", r.Host)
	}
	return append(head, withoutProxyFields(r.fields)...)
}

// readResponseHead returns the head of a response to r, and its bytes for the client.
func readResponseHead(in *bufio.Reader, r *httpRequest) (resp *http.Response, head []byte, err error) {
	line, err := readStartLine(in)
	if err != nil {
		return nil, nil, err
	}
	fields, err := readFields(in, maxHead-len(line))
	if err != nil {
		return nil, nil, err
	}
	head = append(line, withoutProxyFields(fields)...)
	resp, err = http.ReadResponse(bufio.NewReader(bytes.NewReader(head)), r.Request)
	return resp, head, err
}

// copyBody copies a body with its framing. The last two arguments are those of the parsed head: a
// negative length lasts until the end of the connection.
func copyBody(out io.Writer, in *bufio.Reader, transferEncoding []string, length int64) (err error) {
	switch {
	case len(transferEncoding) > 0: // net/http accepts only "chunked"
		err = copyChunks(out, in)
	case length < 0:
		_, err = io.Copy(out, in)
	case length > 0:
		_, err = io.CopyN(out, in, length)
	}
	return err
}

// copyChunks copies a chunked body, with its extensions and trailer fields (RFC 9112 §7.1).
func copyChunks(out io.Writer, in *bufio.Reader) error {
	for {
		line, err := readLine(in, maxHead)
		if err != nil {
			return err
		}
		digits, _, _ := bytes.Cut(line, []byte(";"))
		size, err := strconv.ParseUint(string(bytes.TrimSpace(digits)), 16, 62)
		if err != nil {
			return fmt.Errorf("invalid chunk size: %w", err)
		}
		if _, err := out.Write(line); err != nil {
			return err
		}
		if size == 0 {
			return copyTrailer(out, in)
		}
		if _, err := io.CopyN(out, in, int64(size)+int64(len("\r\n"))); err != nil {
			return err
		}
	}
}

func copyTrailer(out io.Writer, in *bufio.Reader) error {
	trailer, err := readFields(in, maxHead)
	if err == nil {
		_, err = out.Write(trailer)
	}
	return err
}
