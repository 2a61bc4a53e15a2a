package images

import (
	"reflect"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

func TestHealthInstruction(t *testing.T) {
	for line, want := range map[string]string{
		`HEALTHCHECK --interval=2s --retries=3 CMD curl -f "http://localhost/"`: `CMD-SHELL|curl -f "http://localhost/"`,
		`healthcheck --interval=2s  --retries=3 cmd ["pg_isready", "-q"]`:       "CMD|pg_isready|-q",
		"HEALTHCHECK NONE": "NONE",
	} {
		var c v1.Config
		if err := ApplyInstructions(&c, []string{line}); err != nil || strings.Join(c.Healthcheck.Test, "|") != want {
			t.Errorf("%s: %+v, %v", line, c.Healthcheck, err)
		} else if want != "NONE" && (c.Healthcheck.Interval != 2*time.Second || c.Healthcheck.Retries != 3) {
			t.Errorf("%s: options %+v", line, c.Healthcheck)
		}
	}
	for _, line := range []string{"HEALTHCHECK CMD", "HEALTHCHECK --often CMD true", "HEALTHCHECK curl", "HEALTHCHECK --start-interval=1s CMD true", "RUN true", "EXPOSE many", "STOPSIGNAL often", "ENV"} {
		if err := ApplyInstructions(new(v1.Config), []string{line}); err == nil {
			t.Errorf("%s is accepted", line)
		}
	}
}

// TestInstructions: instructions use the variables of the image and of earlier instructions.
func TestInstructions(t *testing.T) {
	c := v1.Config{Env: []string{"PATH=/bin"}, Cmd: []string{"old"}, WorkingDir: "/srv"}
	err := ApplyInstructions(&c, []string{
		"ENV A=/x:$PATH B='$PATH'", "WORKDIR app", "ENTRYPOINT [\"/init\", \"$A\"]", "USER ${NAME:-web}", "EXPOSE 80 5000-5001/udp", "LABEL of=$A", "VOLUME $A",
	})
	want := v1.Config{
		Env: []string{"PATH=/bin", "A=/x:/bin", "B=$PATH"}, WorkingDir: "/srv/app", Entrypoint: []string{"/init", "$A"}, User: "web",
		ExposedPorts: map[string]struct{}{"80/tcp": {}, "5000/udp": {}, "5001/udp": {}}, Labels: map[string]string{"of": "/x:/bin"}, Volumes: map[string]struct{}{"/x:/bin": {}},
	}
	if err != nil || !reflect.DeepEqual(c, want) {
		t.Errorf("%+v, %v; want %+v", c, err, want)
	}
}
