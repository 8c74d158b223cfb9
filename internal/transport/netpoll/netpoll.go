package netpoll

import (
	"errors"
	"log/slog"
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
)

// Handler receives the events of one connection. Its methods are called on the connection's loop,
// never concurrently, so state that only they access needs no lock. They must not block.
type Handler interface {
	// Data receives all unconsumed input and returns the number of bytes it consumed. The remainder
	// is passed again when more data arrives. Data is also called, with no new bytes, when only
	// part of a TLS record arrives, so that the handler can tell that the peer is alive. The slice
	// b belongs to the loop and is valid until Data returns.
	//
	// Returning an error closes the connection after flushing queued output; see Conn.Close. Return
	// io.EOF if the peer has announced that it is done; the connection then closes without waiting
	// for the peer.
	Data(t *Turn, b []byte) (n int, err error)
	// Drained is called when the connection's write buffer becomes empty.
	Drained(t *Turn)
	// Alarm is called once when the time set by Conn.SetAlarm expires. For a Mux stream, it is also
	// called if the peer has closed the stream and reading is still paused Options.Linger later.
	// The handler can then close a stream that might never resume.
	Alarm(t *Turn)
	// Closed is the final call, made exactly once for every connection that has a handler. The
	// error is io.EOF if the peer closed the connection, ErrClosed after Conn.Close or Conn.Abort,
	// the error that Data returned, or a network error.
	Closed(t *Turn, err error)
}

// Task is a unit of work that runs on an event loop; see Loop.Post.
type Task interface {
	RunTask(t *Turn)
}

// Backend selects how connections are driven.
type Backend byte

const (
	// BackendAuto is BackendEpoll on Linux and BackendPortable elsewhere.
	BackendAuto Backend = iota
	// BackendEpoll drives connections from event loops over epoll. Linux only.
	BackendEpoll
	// BackendPortable uses one reader goroutine per connection, plus a writer goroutine while
	// output is pending.
	BackendPortable
)

// Options configures a Poller. The zero value is ready for use.
type Options struct {
	// Loops is the number of event loops; 0 means one per processor.
	Loops int
	// Backend selects how connections are driven.
	Backend Backend
	// Linger limits how long a closing connection waits for the peer to read the remaining output
	// and close its side; 0 means 2 s.
	Linger time.Duration
	// CoalesceInterval applies to the epoll back end while many connections each send few packets.
	// A loop then polls at this interval instead of waking up for every event, so input and tasks
	// may wait up to this long. 0 means that loops always wake up immediately.
	CoalesceInterval time.Duration
	// TurnBudget is the work that jobs may do in one turn; 0 means DefaultTurnBudget.
	TurnBudget int
	// JobPause is how long a loop with unfinished jobs waits for other events between turns. It is
	// 0 except in tests, which use it to make events happen in the middle of a job.
	JobPause time.Duration
	// InputCost is how long a loop sleeps for each ConnCost of input that it has handled. It is 0
	// except in simulations, where it gives a loop a capacity.
	InputCost time.Duration
	// Clock is the node's clock. If nil, the poller creates its own.
	Clock *clock.Clock
	// Listen, if not nil, replaces net.Listen for the portable back end.
	Listen func(network, address string) (net.Listener, error)
	// MaxDescriptor keeps connections from using up the descriptors that are needed to open files.
	// A connection whose descriptor number is MaxDescriptor or higher is closed immediately. The
	// kernel always assigns the lowest free number, so such a number means that at least
	// MaxDescriptor descriptors are in use. 0 means no limit.
	MaxDescriptor int
	// Logger receives operational events, such as descriptor exhaustion and refused connections;
	// nil means slog.Default().
	Logger *slog.Logger
}

// Errors passed to Handler.Closed or returned by this package, in addition to operating system
// errors.
var (
	// ErrClosed means that the connection was closed locally.
	ErrClosed = errors.New("netpoll: connection closed by the server")
	// ErrStopped means that the poller was stopped.
	ErrStopped = errors.New("netpoll: event loops have stopped")
)

const (
	// readSize is the size of a loop's read buffer, and thus the most that is read from one
	// connection before the loop moves on to the next.
	readSize = 64 << 10
	// maxMoved is the maximum number of bytes of a connection's unconsumed input that are copied to
	// the loop's read buffer before the next read. If there are more, they stay in the connection's
	// own buffer, and the read appends to that buffer instead.
	maxMoved = 4 << 10
	// MaxRead is the most input that one read into the loop's buffer passes to a handler.
	MaxRead = maxMoved + readSize
	// chunkSize is the size of one chunk of the arena, the memory that a turn encodes its output
	// into. A turn normally needs only one chunk, so consecutive sends to a connection are
	// contiguous in memory.
	chunkSize = 256 << 10
	// firstChunkSize is the size of an arena's initial chunk, which is used until a turn needs
	// more. It is enough for a loop whose clients only connect and ping.
	firstChunkSize = 16 << 10
	// maxSpare is the maximum number of empty chunks that a turn keeps for reuse.
	maxSpare = 2
	// arenaLimit is the number of encoded bytes after which a turn flushes its output between
	// handler calls. It bounds memory use and keeps the output in the CPU cache.
	arenaLimit = chunkSize - 64<<10
	// dirtyLimit is the number of connections with pending output at which a turn flushes early.
	dirtyLimit = 16 << 10
)
