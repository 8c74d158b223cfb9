// Package netpoll serves connections from a small number of event loops, one per CPU.
//
// A Poller has several Loops. Each connection belongs to one loop, which reads from it and calls
// its Handler. There are two I/O back ends: epoll on Linux, and goroutines on other systems
// (BackendPortable). Handlers behave the same on both.
//
// # Output
//
// A Turn is one iteration of a loop. Output is encoded once, directly into the turn's output
// buffer, called the arena (Turn.Begin, Turn.End). The resulting ArenaSlice, also called a segment,
// can be sent to any number of connections. A connection records only which segments it must write,
// and adjacent segments are merged. A batch of messages for a thousand subscribers is therefore one
// contiguous write per subscriber, with no copying.
//
// At the end of the turn, each connection with pending output is written once. Bytes that the
// kernel does not accept are copied to the connection's buffers and written when the socket becomes
// writable. EPOLLOUT is armed only in that case.
//
// Any turn may send to any connection, regardless of which loop owns it. A publisher's loop thus
// writes to the subscribers itself instead of waking their loops. Output to one connection is
// written in the order of the Send calls. A caller that both sends directly and posts tasks to
// another loop is responsible for ordering the two.
//
// # Connection life cycle
//
// A connection is accepted, admitted (ListenConfig.Admit) and given a handler (ListenConfig.Open).
// The handler then receives Data, Drained and Alarm calls, and finally Closed. An alarm for
// ListenConfig.ConnectTimeout starts at accept and fires unless the handler replaces it first.
//
// After Conn.Close, Conn.Abort or an error from Data, the loop soon calls Closed and then makes no
// further calls. It is safe to keep using the Conn; its methods do nothing.
//
// # Idle loops
//
// Each loop's epoll descriptor is registered with the Go runtime's poller. An idle loop parks
// there, so it occupies neither a thread nor a CPU. Lightly loaded loops are driven by the
// goroutine of the first loop; see loopSharing. docs/design/event-loops.md has the measurements
// that led to this design.
//
// # Layers
//
// The PROXY protocol, TLS and WebSocket are layers between the socket and the handler. They can be
// combined and work on both back ends. Each setup step (PROXY header, TLS handshake, WebSocket
// upgrade) is a separate Handler. The steps run in sequence before the application's handler is
// created.
//
// # Rejected
//
//   - A goroutine and buffers per connection: this costs kilobytes for every idle client.
//   - Writing only from the owning loop: waking that loop costs more than the write, unless there
//     are many receivers.
//   - A separate copy of the output for each blocked connection: publishing 8 MB to a thousand
//     subscribers that were not reading used 4 GB.
//   - Blocking in epoll_wait: see the table in docs/design/event-loops.md.
package netpoll
