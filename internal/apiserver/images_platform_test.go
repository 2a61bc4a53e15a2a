package apiserver

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
)

// platformQuery returns a parameter with a platform, as clients encode it.
func platformQuery(key, architecture string) string {
	return key + "=" + url.QueryEscape(`{"os":"linux","architecture":"`+architecture+`"}`)
}

// A call for one platform does not act on the image of another.
func TestImagePlatform(t *testing.T) {
	s, _ := serveTwoImages(t)
	c := s.httpClient(t)
	for _, call := range []struct{ method, path, key string }{
		{"GET", "/images/team/app:1/json?", "platform"},
		{"GET", "/images/team/app:1/history?", "platform"},
		{"GET", "/images/get?names=team/app:1&", "platform"},
		{"DELETE", "/images/team/app:1?force=1&", "platforms"},
	} {
		status, _, out := request(t, c, call.method, call.path+platformQuery(call.key, "s390x"), "", "")
		if status != http.StatusNotFound || !strings.Contains(out, "linux/s390x") || !strings.Contains(out, "linux/amd64") {
			t.Errorf("%s %s for another platform: %d %.200q", call.method, call.path, status, out)
		}
		if status, _, _ := request(t, c, call.method, call.path+call.key+"=nonsense", "", ""); status != http.StatusBadRequest {
			t.Errorf("%s %s for an invalid platform: %d", call.method, call.path, status)
		}
		if status, _, out := request(t, c, call.method, call.path+platformQuery(call.key, "x86_64"), "", ""); status != http.StatusOK {
			t.Errorf("%s %s for its platform: %d %s", call.method, call.path, status, out)
		}
	}
}

func TestLoadPlatform(t *testing.T) {
	s, _ := serveTwoImages(t)
	c := s.httpClient(t)
	_, _, archive := request(t, c, "GET", "/images/team/app:1/get", "", "")
	request(t, c, "DELETE", "/images/team/app:1", "", "")
	for _, step := range []struct{ architecture, answer, tags string }{
		{"s390x", "no image for linux/s390x", "team/base:1"},
		{"amd64", "Loaded image: team/app:1", "team/app:1 team/base:1"},
	} {
		_, _, out := request(t, c, "POST", "/images/load?"+platformQuery("platform", step.architecture), "application/x-tar", archive)
		if _, tags := listImages(t, s, ""); !strings.Contains(out, step.answer) || tags != step.tags {
			t.Errorf("load for %s answers %s, and the node has %s", step.architecture, out, tags)
		}
	}
}

// Only a registry that says so lacks an image.
func TestPullStatus(t *testing.T) {
	t.Setenv("HOME", t.TempDir()) // the node would take the credentials of its user
	s, _ := serveTwoImages(t)
	empty := httptest.NewServer(http.NotFoundHandler())
	defer empty.Close()
	broken := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
	defer broken.Close()
	for server, want := range map[*httptest.Server]int{empty: http.StatusNotFound, broken: http.StatusInternalServerError} {
		status, _, out := request(t, s.httpClient(t), "POST", "/images/create?tag=1&fromImage="+server.Listener.Addr().String()+"/app", "", "")
		if status != want {
			t.Errorf("%d %s, want %d", status, out, want)
		}
	}
}
