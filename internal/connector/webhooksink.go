package connector

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
)

const (
	defaultConcurrency = 64
	// maxBatchBytes is the payload size above which a batch takes no more messages.
	maxBatchBytes = 512 << 10
	// maxUploadBytes is the payload size in flight above which no more requests start.
	maxUploadBytes = 4 << 20
	// maxLaneStrikes is the number of error responses after which a message is dead-lettered. An
	// error counts only if the endpoint has accepted another message since the previous error. Once
	// a message has been dead-lettered, the limit drops to two errors for later messages with the
	// same partition key. The full limit applies again when the endpoint accepts a message with
	// that key.
	maxLaneStrikes = 8
)

// webhookSink sends concurrent HTTP requests. Messages with the same partition key form a lane.
// Each lane has at most one request in flight, so its messages stay in order. A lane that fails
// waits without delaying the other lanes.
type webhookSink struct {
	*webhookClient
	w       *partitionSender
	ctx     context.Context // canceled by close
	cancel  context.CancelFunc
	over    chan struct{}
	running sync.WaitGroup

	mu        sync.Mutex // guards the fields below; acquired before the sender's mu
	lanes     map[uint64]*lane
	ready     []*lane // lanes that can start a request, in order
	failing   []*lane // lanes that wait for a retry
	requests  int     // requests in flight
	uploading int     // their payload bytes
	accepted  int     // requests that succeeded
	closeErr  error   // why no more requests start; over is closed after the last one
}

// lane holds the unacknowledged messages of one partition key.
type lane struct {
	key      uint64
	messages []*outgoingMessage
	taken    int // number of messages in the request that is in flight

	// After a batch fails, its messages are resent in smaller batches. The field split is the
	// number of messages at the front of the lane that are resent in this way. The field limit is
	// the maximum size of those smaller batches.
	split, limit int
	retry        *time.Timer // not nil while the lane waits
	backoff      time.Duration
	accepted     int  // value of webhookSink.accepted at the last failure
	idle         bool // no request succeeded between the last two failures
	strikes      int
}

func (c *connector) openWebhook(w *partitionSender) (sink, error) {
	h, err := c.newWebhookClient()
	if err != nil {
		return nil, err
	}
	s := &webhookSink{webhookClient: h, w: w, over: make(chan struct{}), lanes: map[uint64]*lane{}}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s, nil
}

func (s *webhookSink) window() int            { return maxWindow }
func (s *webhookSink) meter() trafficFunc     { return nil }
func (s *webhookSink) ended() <-chan struct{} { return s.over }

func (s *webhookSink) err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.closeErr
}

func (s *webhookSink) close() {
	s.mu.Lock()
	s.cancel()
	for _, l := range s.failing {
		l.retry.Stop()
	}
	s.mu.Unlock()
	s.running.Wait()
	s.webhookClient.close()
}

// send implements sink.
func (s *webhookSink) send(_ context.Context, list []*outgoingMessage) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range list {
		l := s.lanes[m.key]
		if l == nil {
			l = &lane{key: m.key}
			s.lanes[m.key], s.ready = l, append(s.ready, l)
		}
		l.messages = append(l.messages, m)
	}
	s.dispatch()
	return nil
}

// dispatch starts requests for the ready lanes. The concurrency starts at one and grows with each
// success, so that an endpoint that is down gets few requests. The caller must hold mu.
func (s *webhookSink) dispatch() {
	for len(s.ready) > 0 && s.requests < min(1+s.accepted, cmp.Or(s.c.o.Concurrency, defaultConcurrency)) && s.uploading < maxUploadBytes && s.closeErr == nil && s.ctx.Err() == nil {
		lanes, list, size := s.takeBatch()
		if len(list) == 0 {
			continue
		}
		s.requests, s.uploading = s.requests+1, s.uploading+size
		s.running.Go(func() { // exits after one request
			header, body := s.encodeRequest(list)
			response, err := s.do(s.ctx, http.MethodPost, header, body, s.w.timeoutForUpload(size))
			if err == nil && response.status/100 != 2 {
				err = response
			}
			s.mu.Lock()
			defer s.mu.Unlock()
			s.requests, s.uploading = s.requests-1, s.uploading-size
			if s.ctx.Err() == nil {
				s.complete(lanes, list, size, err)
			}
		})
	}
}

// takeBatch removes lanes from s.ready. It returns those lanes, the messages for one request, and
// the total size of the messages. It drops messages that have expired. The caller must hold mu.
func (s *webhookSink) takeBatch() (lanes []*lane, list []*outgoingMessage, size int) {
	limit := max(1, s.c.o.Batch)
	if s.c.o.Format != "" {
		limit = cmp.Or(s.c.o.Batch, maxWindow)
	}
	for len(s.ready) > 0 && len(list) < limit && size < maxBatchBytes {
		l := s.ready[0]
		if l.split > 0 && min(limit, l.limit) <= len(list) {
			break
		}
		s.ready = s.ready[1:]
		if l.messages = s.w.dropStale(l.messages); len(l.messages) == 0 {
			delete(s.lanes, l.key)
			continue
		}
		if l.split > 0 {
			limit = min(limit, l.limit)
		}
		for l.taken = 0; l.taken < len(l.messages) && len(list) < limit && size < maxBatchBytes; l.taken++ {
			list, size = append(list, l.messages[l.taken]), size+l.messages[l.taken].size()
		}
		lanes = append(lanes, l)
	}
	return lanes, list, size
}

// complete handles the outcome of a request. The caller must hold mu.
func (s *webhookSink) complete(lanes []*lane, list []*outgoingMessage, size int, err error) {
	response, _ := errors.AsType[*webhookResponse](err)
	timedOut := errors.Is(err, errNoResponse)
	if timedOut && size > writeSize {
		s.w.doubleTimeout()
	}
	switch {
	case err == nil:
		s.accepted++
		s.finish(lanes, list, nil)
		for _, l := range slices.Clone(s.failing) {
			if l.idle { // the lane may have waited for an outage to end
				s.resume(l)
			}
		}
	case !timedOut && (response == nil || response.isOutage() || s.c.o.Format == config.FormatInflux && response.isInfluxOutage()):
		if s.closeErr == nil {
			s.closeErr = &retryAfterError{err, cmp.Or(response, new(webhookResponse)).retryDelay()}
		}
	case len(list) > 1: // halve the batch to find the cause
		for _, l := range lanes {
			l.split, l.limit = max(l.split, l.taken), len(list)/2
		}
		s.ready = append(lanes, s.ready...)
	case !timedOut && response.isPermanent():
		s.finish(lanes, list, err)
	default:
		s.retryLater(lanes[0], err, !timedOut)
	}
	if s.dispatch(); s.closeErr != nil && s.requests == 0 {
		close(s.over)
	}
}

// isPermanent reports whether the endpoint would reject the same message again.
func (r *webhookResponse) isPermanent() bool {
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
	return r.status < 400 || r.status > http.StatusInternalServerError || r.retryAfter != ""
}

// finish reports the final result of a request's messages. The caller must hold mu.
func (s *webhookSink) finish(lanes []*lane, list []*outgoingMessage, rejection error) {
	results := make([]sendResult, len(list))
	for i, m := range list {
		results[i] = sendResult{at: m.at, err: rejection}
	}
	for _, l := range lanes {
		l.messages, l.split, l.backoff = l.messages[l.taken:], max(0, l.split-l.taken), 0
		if l.strikes = min(l.strikes, maxLaneStrikes-2); rejection == nil {
			l.strikes = 0
		}
		if len(l.messages) > 0 {
			s.ready = append(s.ready, l)
		} else {
			delete(s.lanes, l.key)
		}
	}
	s.w.handleResults(results, nil)
}

// retryLater schedules a retry of lane l after the message at its front has failed. If blameMessage
// is true and the endpoint keeps accepting other messages, the failing message is eventually
// dead-lettered. The caller must hold mu.
func (s *webhookSink) retryLater(l *lane, why error, blameMessage bool) {
	switch l.idle = l.backoff > 0 && s.accepted == l.accepted; {
	case l.backoff == 0: // one failure proves nothing
	case l.idle:
		s.w.recordDeliveryFailure(why)
	case blameMessage:
		if l.strikes++; l.strikes >= maxLaneStrikes {
			s.finish([]*lane{l}, l.messages[:1], fmt.Errorf("the endpoint fails every time this message is sent, but accepts others: %w", why))
			return
		}
		l.backoff = minBackoff << (l.strikes - 1) // discard backoff that built up in an outage
	}
	l.accepted, l.backoff = s.accepted, min(max(2*l.backoff, minBackoff), maxBackoff)
	l.retry, s.failing = time.AfterFunc(addJitter(l.backoff), func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.resume(l)
		s.dispatch()
	}), append(s.failing, l)
}

// resume ends the wait of a lane, if it is waiting. The caller must hold mu.
func (s *webhookSink) resume(l *lane) {
	if at := slices.Index(s.failing, l); at >= 0 {
		l.retry.Stop()
		s.failing, s.ready = slices.Delete(s.failing, at, at+1), append(s.ready, l)
	}
}

// retryNow ends the waits of all lanes.
func (s *webhookSink) retryNow() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.failing) > 0 {
		s.resume(s.failing[0])
	}
	s.dispatch()
}
