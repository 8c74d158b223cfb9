package admin

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/admin/web"
	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/broker/routing"
	"github.com/millrace-mq/millrace/internal/clock"
	"github.com/millrace-mq/millrace/internal/connect"
	"github.com/millrace-mq/millrace/internal/history/replicated"
	"github.com/millrace-mq/millrace/internal/listener"
	"github.com/millrace-mq/millrace/internal/membership"
	"github.com/millrace-mq/millrace/internal/monitor"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/replicas"
)

// Options say what is served.
type Options struct {
	Address string // HOST:PORT
	Token   string // has the role admin, and is asked for but at /livez and /readyz; empty: none
	// OperatorToken and ViewerToken have these roles; empty: none.
	OperatorToken, ViewerToken string
	Pprof                      bool // profiles below /debug/pprof/
	// TLS has the certificate of HTTPS; nil: it is HTTP.
	TLS *listener.TLS
	// SignOn lets users of others log in; nil: there are none.
	SignOn        *SingleSignOn
	PublicMetrics bool // /metrics answers without a token
	// of /metrics; nil: the node starts, and what there is beside health and profiles comes with
	// Serve
	Metrics http.Handler
	// Ready returns why clients should go elsewhere, or nil. Called by several goroutines.
	Ready func() error
	// Backup writes a backup of the node, as storage.Storage.Backup does; nil: there is none.
	Backup func(ctx context.Context, w io.Writer, partial bool) error
	// Reload reads settings, users and certificates again; nil: it cannot be asked for.
	Reload func() error
	// Access tells which files say who may connect and do what. It is there if Reload is.
	Access func() AccessInfo
	// Enter gives a connection to the broker on which anything may be published, without a login.
	Enter func() (net.Conn, error)
	Log   *slog.Logger
	NodeComponents

	logins    *loginSessions
	guesses   *access.GuessLimiter // of tokens
	newcomers *listener.UnauthenticatedConns
}

// NodeComponents are the parts of a running node that the API shows and changes.
type NodeComponents struct {
	Name, Version string // of the node, and of its program
	Clock         *clock.Clock
	Broker        *broker.Broker
	Listeners     *listener.Set
	Queues        *queues.Set
	Replicas      *replicas.Controller
	Connectors    *connect.Connectors
	Monitor       *monitor.Monitor
	Past          *replicated.History // nil: nothing is remembered
	// Users tell who somebody is; nil: the program that runs the node decides, and nobody logs in.
	Users *access.Authenticator
	// Member and Routing are nil if the node is in no cluster.
	Member  *membership.LocalMember
	Routing *routing.PeerNodes
}

// Server is the running admin listener.
type Server struct {
	http      http.Server
	newcomers *listener.UnauthenticatedConns
	logins    *loginSessions
	handler   atomic.Pointer[http.Handler]
	listener  net.Listener
	secure    *listener.Certificates // nil: it is HTTP
	profiles  bool
	done      chan struct{} // closed when the serving goroutine has ended
}

// maxBody bounds bodies, in bytes, but for those with a message.
const maxBody = 64 << 10

// Connections at a time, of descriptors that files need, too.
const (
	maxNewcomers = 64 // of those who have not shown yet that they may ask for something
	maxKnown     = 64 // others
)

// Start listens and serves until Stop.
func Start(o Options) (*Server, error) {
	l, err := net.Listen("tcp", o.Address)
	if err != nil {
		return nil, fmt.Errorf("admin: %w", err)
	}
	var secure *listener.Certificates
	if o.TLS != nil {
		if secure, err = listener.NewCertificates(*o.TLS); err != nil {
			return nil, errors.Join(fmt.Errorf("admin: %w", err), l.Close())
		}
		l = tls.NewListener(l, secure.Config())
	}
	s := &Server{listener: l, secure: secure, newcomers: listener.NewUnauthenticatedConns(maxNewcomers, maxKnown), logins: new(loginSessions), profiles: o.Pprof, done: make(chan struct{})}
	s.Serve(o)
	s.http = http.Server{
		Handler:           http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { (*s.handler.Load()).ServeHTTP(w, r) }),
		ReadHeaderTimeout: 5 * time.Second,
		ReadTimeout:       10 * time.Second,
		WriteTimeout:      30 * time.Second, // profiles that last longer move it themselves
		IdleTimeout:       2 * time.Minute,
		MaxHeaderBytes:    16 << 10,
		ConnState:         s.follow,
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			return context.WithValue(ctx, connContextKey{}, c)
		},
		ErrorLog: slog.NewLogLogger(o.Log.Handler(), slog.LevelWarn),
	}
	if o.Pprof {
		profile(true)
	}
	if host, _, err := net.SplitHostPort(l.Addr().String()); err == nil && o.Token == "" && !net.ParseIP(host).IsLoopback() {
		o.Log.Warn("admin listener is open to other machines without a token", "address", l.Addr().String(), "setting", "admin.token")
	}
	go func() { // ends when Stop closes the listener
		defer close(s.done)
		if err := s.http.Serve(l); !errors.Is(err, http.ErrServerClosed) {
			o.Log.Error("admin listener failed", "error", err)
		}
	}()
	return s, nil
}

// Serve serves what o says from now on, at the address of before.
func (s *Server) Serve(o Options) {
	o.newcomers, o.logins = s.newcomers, s.logins
	h := handler(o)
	s.handler.Store(&h)
}

// follow is told what becomes of connections.
func (s *Server) follow(c net.Conn, now http.ConnState) {
	switch now {
	case http.StateNew:
		s.newcomers.Enter(c)
	case http.StateClosed, http.StateHijacked:
		s.newcomers.Leave(c)
	}
}

// connContextKey finds the connection of a request by its context.
type connContextKey struct{}

// ReloadCertificate reads the certificate again, if there is one. After an error the one of before
// stays.
func (s *Server) ReloadCertificate() (there bool, err error) {
	if s.secure == nil {
		return false, nil
	}
	if err := s.secure.Reload(); err != nil {
		return true, fmt.Errorf("admin listener keeps its certificate: %w", err)
	}
	return true, nil
}

// Addr returns the address that is listened on.
func (s *Server) Addr() net.Addr { return s.listener.Addr() }

// Stop closes the listener, and the connections once their requests are answered or ctx ends.
func (s *Server) Stop(ctx context.Context) error {
	err := s.http.Shutdown(ctx)
	if err != nil {
		err = errors.Join(err, s.http.Close())
	}
	<-s.done
	if s.profiles {
		profile(false)
	}
	return err
}

func handler(o Options) http.Handler {
	o.guesses = access.NewGuessLimiter()
	mux := http.NewServeMux()
	mux.HandleFunc("GET /livez", func(w http.ResponseWriter, _ *http.Request) { reply(w, http.StatusOK, "status", "live") })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		if err := o.Ready(); err != nil {
			reply(w, http.StatusServiceUnavailable, "error", err.Error())
			return
		}
		reply(w, http.StatusOK, "status", "ready")
	})
	web.Register(mux)
	if o.Pprof {
		mux.Handle("/debug/pprof/", o.guard(Admin, profiles()))
	}
	if o.Metrics == nil {
		mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
			reply(w, http.StatusServiceUnavailable, "error", "the node is starting: /readyz tells how far it is")
		})
		return jsonErrors(mux)
	}
	if o.PublicMetrics {
		mux.Handle("GET /metrics", o.Metrics)
	} else {
		mux.Handle("GET /metrics", o.guard(Viewer, o.Metrics))
	}
	newAPI(o, mux)
	return jsonErrors(mux)
}

// guard asks for the token, if there is one, of those who want what is not in the API.
func (o *Options) guard(least Role, next http.Handler) http.Handler {
	return http.MaxBytesHandler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if o.Token != "" {
			if _, err := o.permit(r, least); err != nil {
				err.(*Failure).write(w)
				return
			}
		}
		next.ServeHTTP(w, r)
	}), maxBody)
}

// jsonErrors answers in JSON what the mux would answer in text: no such path, no such method.
func jsonErrors(mux *http.ServeMux) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, pattern := mux.Handler(r); pattern != "" {
			mux.ServeHTTP(w, r)
			return
		}
		// The mux knows whether it is the path or the method, and which methods there are.
		answer := &discardingResponseWriter{header: http.Header{}}
		mux.ServeHTTP(answer, r)
		if allow := answer.header.Get("Allow"); allow != "" {
			w.Header().Set("Allow", allow)
		}
		code := answer.code
		if code < 400 {
			code = http.StatusNotFound // a redirect of a path that is not clean
		}
		reply(w, code, "error", strings.ToLower(http.StatusText(code)))
	})
}

// discardingResponseWriter keeps the status and header of a response, and drops its body.
type discardingResponseWriter struct {
	header http.Header
	code   int
}

func (d *discardingResponseWriter) Header() http.Header         { return d.header }
func (d *discardingResponseWriter) WriteHeader(code int)        { d.code = code }
func (d *discardingResponseWriter) Write(b []byte) (int, error) { return len(b), nil }

// reply writes an object with one member.
func reply(w http.ResponseWriter, code int, key, value string) {
	head(w)
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(map[string]string{key: value}) // the client may be gone
}
