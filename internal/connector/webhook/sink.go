package webhook

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/connector/progress"
	"github.com/millrace-mq/millrace/internal/platform/wake"
)

const (
	defaultConcurrency = 64
	// maxBatchBytes is the payload size above which a batch takes no more messages.
	maxBatchBytes = 512 << 10
	// maxUploadBytes is the payload size in flight above which no more requests start.
	maxUploadBytes = 4 << 20
	// attemptDelay is how long a request without a response keeps the next one from starting while
	// the concurrency is low. RFC 8305, section 5, staggers connection attempts by the same time.
	attemptDelay = 250 * time.Millisecond
)

// webhookSink sends concurrent HTTP requests. Messages with the same partition key form a lane.
// Each lane has at most one request in flight, so its messages stay in order. After a failure, the
// sink lets the requests in flight finish, and hands the remaining messages back to the sender.
type webhookSink struct {
	*webhookClient
	w       driver.Sender
	ctx     context.Context // canceled by close
	cancel  context.CancelFunc
	failed  chan struct{} // signaled when the last request has finished after a failure
	running sync.WaitGroup

	mu        sync.Mutex // guards the fields below; acquired before the sender's mu
	lanes     map[uint64]*lane
	ready     []*lane // lanes that can start a request, in order
	requests  int     // requests in flight
	uploading int     // their payload bytes
	recent    int     // requests that started less than attemptDelay ago
	// concurrency limits recent. It starts at one, grows with each success and halves with each
	// failure, so that an endpoint that is down gets few requests. Older requests do not count,
	// because those of stuck keys would otherwise prevent the first success.
	concurrency       int
	failure           error // why no more requests start
	isSuspectsFailure bool  // failure is that of a message with IsRetriedAlone
}

// rowWebhookSink is a webhookSink with a row format, for which an empty request writes nothing.
type rowWebhookSink struct{ *webhookSink }

// lane holds the unacknowledged messages of one partition key.
type lane struct {
	key      uint64
	messages []*driver.Outgoing
	taken    int // number of messages in the request that is in flight
}

func (c *connector) openWebhook(w driver.Sender) (driver.Sink, error) {
	h, err := c.newWebhookClient()
	if err != nil {
		return nil, err
	}
	s := &webhookSink{webhookClient: h, w: w, failed: make(chan struct{}, 1), lanes: map[uint64]*lane{}, concurrency: 1}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	if c.Settings.Format != "" {
		return rowWebhookSink{s}, nil
	}
	return s, nil
}

func (s *webhookSink) Window() int                 { return s.c.BufferSize() }
func (s *webhookSink) Meter() progress.TrafficFunc { return nil }
func (s *webhookSink) Ended() <-chan struct{}      { return s.failed }

// SendsSingly implements driver.ConcurrentSink.
func (s *webhookSink) SendsSingly() bool { return s.c.Settings.Format == "" && s.c.Settings.Batch <= 1 }

// Err implements driver.Sink. It forgets the waiting messages, because the sender sends them again.
func (s *webhookSink) Err() (failure error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.lanes)
	failure, s.failure, s.ready = s.failure, nil, nil
	return failure
}

func (s *webhookSink) Close() {
	s.mu.Lock()
	s.cancel()
	s.mu.Unlock()
	s.running.Wait()
	s.disconnect()
}

// Send implements driver.Sink.
func (s *webhookSink) Send(_ context.Context, list []*driver.Outgoing) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range list {
		l := s.lanes[m.Key]
		if l == nil {
			l = &lane{key: m.Key}
			s.lanes[m.Key], s.ready = l, append(s.ready, l)
		}
		l.messages = append(l.messages, m)
	}
	s.dispatch()
	return nil
}

// dispatch starts requests for the ready lanes. The caller must hold mu.
func (s *webhookSink) dispatch() {
	for len(s.ready) > 0 && s.hasRoom() && s.failure == nil && s.ctx.Err() == nil {
		lanes, list, size := s.takeBatch()
		if len(list) == 0 {
			continue
		}
		s.requests, s.uploading = s.requests+1, s.uploading+size
		stopCounting := s.countRecent()
		s.running.Go(func() { // exits after one request
			header, body := s.encodeRequest(list)
			_, err := s.post(s.ctx, header, body, s.w.TimeoutFor(size))
			if errors.Is(err, driver.ErrNoResponse) && size > progress.WriteSize {
				s.w.DoubleTimeout()
			}
			s.mu.Lock()
			defer s.mu.Unlock()
			s.requests, s.uploading = s.requests-1, s.uploading-size
			stopCounting()
			if s.ctx.Err() == nil {
				s.complete(lanes, list, err)
			}
		})
	}
}

func (s *webhookSink) maxRequests() int { return cmp.Or(s.c.Settings.Concurrency, defaultConcurrency) }

// hasRoom reports whether the limits allow another request. The caller must hold mu.
func (s *webhookSink) hasRoom() bool {
	return s.recent < s.concurrency && s.requests < s.maxRequests() && s.uploading < maxUploadBytes
}

// countRecent counts a new request in s.recent, until attemptDelay has passed or stop is called.
// The callers of both functions must hold mu.
func (s *webhookSink) countRecent() (stop func()) {
	s.recent++
	release := sync.OnceFunc(func() { s.recent-- })
	timer := time.AfterFunc(attemptDelay, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		release()
		s.dispatch()
	})
	return func() {
		timer.Stop()
		release()
	}
}

// takeBatch removes lanes from s.ready. It returns those lanes, the messages for one request, and
// the total size of the messages. It drops messages that have expired. The caller must hold mu.
func (s *webhookSink) takeBatch() (lanes []*lane, list []*driver.Outgoing, size int) {
	limit := max(1, s.c.Settings.Batch)
	if s.c.Settings.Format != "" {
		limit = cmp.Or(s.c.Settings.Batch, driver.MaxWindow)
	}
	for len(s.ready) > 0 && len(list) < limit && size < maxBatchBytes {
		l := s.ready[0]
		if l.messages[0].IsRetriedAlone {
			if limit = 1; len(list) > 0 {
				break
			}
		}
		s.ready = s.ready[1:]
		l.messages = s.w.DropStale(l.messages)
		if len(l.messages) == 0 {
			delete(s.lanes, l.key)
			continue
		}
		for l.taken = 0; l.taken < len(l.messages) && len(list) < limit && size < maxBatchBytes; l.taken++ {
			list, size = append(list, l.messages[l.taken]), size+l.messages[l.taken].Size()
		}
		lanes = append(lanes, l)
	}
	return lanes, list, size
}

// complete handles the outcome of a request. The caller must hold mu.
func (s *webhookSink) complete(lanes []*lane, list []*driver.Outgoing, err error) {
	if err == nil {
		s.concurrency = min(s.concurrency+1, s.maxRequests())
		s.finish(lanes, list)
	} else if isSuspect := list[0].IsRetriedAlone; s.failure == nil || s.isSuspectsFailure {
		// The failure of an ordinary message replaces that of a suspect , because it
		// shows that the endpoint may be at fault instead of the suspect.
		s.failure, s.isSuspectsFailure = s.classify(err, list), isSuspect
		if !isSuspect {
			s.concurrency = max(1, s.concurrency/2)
		}
	}
	s.dispatch()
	if s.failure != nil && s.requests == 0 {
		wake.Signal(s.failed)
	}
}

// classify returns a *driver.OutageError if the failure of a request affects all messages, and a
// *driver.RequestError if that is unknown.
func (h *webhookClient) classify(err error, list []*driver.Outgoing) error {
	response, responded := errors.AsType[*webhookResponse](err)
	switch {
	case !responded && list != nil && (errors.Is(err, driver.ErrNoResponse) || driver.IsClosedByPeer(err) || mayBeTooLarge(err, list)):
		return &driver.RequestError{Err: err, Messages: list, IsTransient: true}
	case !responded || response.blamesContent() && h.hasOutdatedCredentials():
		return &driver.OutageError{Err: err}
	case response.isOutage() || response.status > http.StatusInternalServerError && list == nil:
		return &driver.OutageError{Err: err, Pause: response.retryDelay()}
	case response.status > http.StatusInternalServerError:
		return &driver.RequestError{Err: err, Messages: list, IsTransient: true}
	// Its errors name the line, but are otherwise stable.
	case h.c.Settings.Format == config.FormatInflux:
		return &driver.RequestError{Err: err, Messages: list, Rejects: response.blamesContent(), Answer: err.Error()}
	}
	return &driver.RequestError{Err: err, Messages: list, Rejects: response.blamesContent(), Answer: strconv.Itoa(response.status)}
}

// mayBeTooLarge reports whether a request may have failed because of its size. An HTTP/2 server
// rejects large headers with a protocol error instead of a response.
func mayBeTooLarge(err error, list []*driver.Outgoing) bool {
	const commonHeaderLimit = 8 << 10
	if e, ok := errors.AsType[*net.OpError](err); ok && e.Op == "dial" {
		return false
	}
	return slices.ContainsFunc(list, func(m *driver.Outgoing) bool { return m.Size() > commonHeaderLimit })
}

// WriteNothing implements driver.EmptyWriter.
func (s rowWebhookSink) WriteNothing(ctx context.Context) error {
	if _, err := s.post(ctx, http.Header{}, nil, s.c.Settings.Timeout); err != nil {
		return s.classify(err, nil)
	}
	return nil
}

// blamesContent reports whether the status means that the request's body or headers are invalid.
func (r *webhookResponse) blamesContent() bool {
	switch r.status {
	case http.StatusBadRequest, http.StatusRequestEntityTooLarge, http.StatusUnsupportedMediaType,
		http.StatusUnprocessableEntity, http.StatusRequestHeaderFieldsTooLarge:
		return true
	}
	return false
}

// isOutage reports whether the status indicates a problem that affects all messages, not only the
// ones in this request.
func (r *webhookResponse) isOutage() bool {
	switch r.status {
	case http.StatusUnauthorized, http.StatusProxyAuthRequired, http.StatusRequestTimeout, http.StatusTooManyRequests:
		return true
	}
	return r.status < 400 && r.exception == "" || r.retryAfter != ""
}

// finish reports that the endpoint has accepted a request's messages. The caller must hold mu.
func (s *webhookSink) finish(lanes []*lane, list []*driver.Outgoing) {
	results := make([]driver.SendResult, len(list))
	for i, m := range list {
		results[i].Index = m.Index
	}
	for _, l := range lanes {
		l.messages = l.messages[l.taken:]
		if len(l.messages) > 0 {
			s.ready = append(s.ready, l)
		} else {
			delete(s.lanes, l.key)
		}
	}
	s.w.Report(results, nil)
}
