package admin

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/millrace-mq/millrace/test/support/need"
)

// Without a token, only the node's operating system user and root can use the API.
func TestOtherLocalUsersAreRejected(t *testing.T) {
	backup := func(_ context.Context, w io.Writer, _ bool) error {
		_, err := io.WriteString(w, "secret")
		return err
	}
	base := start(t, Options{Backup: backup})
	if code, text := call(t, "POST", base+"/api/v1/backup", "", ""); code != 200 || text != "secret" {
		t.Errorf("the node's own user: %d %q", code, text)
	}
	need.Root(t, "connect as another user")
	if code, text := asNobody(t, strings.TrimPrefix(base, "http://"), "/api/v1/backup"); code != 401 || !strings.Contains(text, "only root and the user that runs the node") {
		t.Errorf("another user: %d %q", code, text)
	}
	if code, text := asNobody(t, strings.TrimPrefix(base, "http://"), "/livez"); code == 401 {
		t.Errorf("health for another user: %d %q", code, text)
	}
	guarded := start(t, Options{Backup: backup, Token: "t"})
	if code, _ := asNobody(t, strings.TrimPrefix(guarded, "http://"), "/api/v1/backup"); code != 401 {
		t.Errorf("another user without the token: %d", code)
	}
}

// A local user who sends a request and closes the socket is not mistaken for root, although the
// socket then has no owner.
func TestClosedSocketIsNotTreatedAsRoot(t *testing.T) {
	need.Root(t, "connect as another user")
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	f := dialAsNobody(t, l.Addr().String())
	c, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	r := httptest.NewRequestWithContext(context.WithValue(t.Context(), http.LocalAddrContextKey, c.LocalAddr()), "GET", "http://localhost/", nil)
	r.RemoteAddr = c.RemoteAddr().String()
	if err := checkLocal(r); !errors.Is(err, errOtherLocalUser) {
		t.Errorf("while he is there: %v", err)
	}
	f.Close()
	if _, err := c.Read(make([]byte, 1)); err != io.EOF {
		t.Fatal(err)
	}
	// The kernel tears the socket down in stages, so check repeatedly.
	for end := time.Now().Add(200 * time.Millisecond); time.Now().Before(end); {
		if err := checkLocal(r); err == nil {
			t.Fatal("who has gone may do everything")
		}
	}
}

// asNobody sends a POST request from a socket owned by another operating system user.
func asNobody(t *testing.T, address, path string) (code int, text string) {
	t.Helper()
	f := dialAsNobody(t, address)
	defer f.Close()
	c, err := net.FileConn(f)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	r, err := http.NewRequest("POST", "http://"+address+path, http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	if err := r.Write(c); err != nil {
		t.Fatal(err)
	}
	answer, err := http.ReadResponse(bufio.NewReader(c), r)
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	body, err := io.ReadAll(answer.Body)
	if err != nil {
		t.Fatal(err)
	}
	return answer.StatusCode, string(body)
}

// dialAsNobody connects from a socket owned by another operating system user.
func dialAsNobody(t *testing.T, address string) *os.File {
	t.Helper()
	sockets := make(chan int)
	// The locked thread exits with the goroutine, so no other goroutine runs as that user.
	go func() {
		runtime.LockOSThread()
		const nobody = 65534
		if _, _, e := unix.RawSyscall(unix.SYS_SETRESUID, nobody, nobody, nobody); e != 0 {
			t.Error(e)
		}
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0)
		if err != nil {
			t.Error(err)
		}
		sockets <- fd
	}()
	fd := <-sockets
	to := netip.MustParseAddrPort(address)
	if err := unix.Connect(fd, &unix.SockaddrInet4{Port: int(to.Port()), Addr: to.Addr().As4()}); err != nil {
		t.Fatal(err)
	}
	return os.NewFile(uintptr(fd), "socket")
}
