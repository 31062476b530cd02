// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/status/revision"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// renewEvery is how often the holder rewrites the lock, which gives it a new revision.
	renewEvery = 2 * time.Second
	// abandonedAfter is how long a lock must stay unchanged before another run takes it over.
	// It allows for the renewals that fail while a voter reboots.
	abandonedAfter = 30 * time.Second
	// lockPatience is how long a run waits for the lock.
	lockPatience = 2 * time.Hour
	// purposeLabel is the lock's label that says what its holder does.
	purposeLabel = "purpose"
)

var errLocked = errors.New("another run has the lock")

// ErrPlanOutdated means that another run has come first. Nothing was changed, and the caller may plan again.
var ErrPlanOutdated = errors.New("another run has changed the fleet since this plan was made")

var errPlanOutdated = Error{Cause: ErrPlanOutdated, Advice: "run apply again"}

// lock keeps other operators from changing the fleet at the same time.
type lock struct {
	cluster
	operator string
	// purpose is the command that holds it, such as "apply".
	purpose string
	// waited is set if another run was active when this one asked for it.
	waited bool
	// token is random, and tells this run's lock from that of another run.
	token string
	// mu serializes renewals, which would otherwise conflict with each other.
	mu sync.Mutex
	// stopRenewing stops the background renewals, and waits for the last one.
	stopRenewing func()
}

// takeLock waits for the lock, and renews it in the background until Close. It cancels the run if
// another takes the lock over.
func (r *Run) takeLock(ctx context.Context, purpose string) error {
	l := &lock{cluster: r.cluster, operator: r.Operator, purpose: purpose, token: rand.Text()}
	if err := l.acquire(ctx, r.report); err != nil {
		return err
	}
	l.startRenewing(ctx, r.cancel)
	r.lock = l
	return nil
}

// acquire takes the lock as soon as it is free, or has stayed unchanged for abandonedAfter.
func (l *lock) acquire(ctx context.Context, report func(string)) error {
	deadline := time.Now().Add(lockPatience)
	// seen is the lock as it was when it last changed, and changed is that time.
	var seen *pb.Session
	var changed time.Time
	for ; ; _ = retry.Sleep(ctx, pollEvery) {
		held, err := l.get(ctx, revision.LockSession)
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case err != nil && (seen == nil || time.Now().After(deadline)):
			return err
		case err != nil: // the holder may be restarting a voter, and cannot renew meanwhile
			changed = time.Now()
			continue
		case held != nil && held.GetRevision() != seen.GetRevision():
			if !bytes.Equal(held.GetValue(), seen.GetValue()) {
				report(fmt.Sprintf("waiting for the lock, which %s", describeHolder(held)))
			}
			l.waited = l.waited || seen != nil
			seen = held
			changed = time.Now()
		}

		if held == nil || time.Since(changed) >= abandonedAfter {
			l.waited = l.waited || held == nil && seen != nil
			// A conflict means that another run has taken the lock since.
			if err := l.write(ctx, held); !errors.Is(err, hastate.ErrConflict) {
				return err
			}
		} else if time.Now().After(deadline) {
			return Error{
				Cause:  fmt.Errorf("gave up after %v on the lock, which %s", lockPatience, describeHolder(held)),
				Advice: "nothing was done: try again when that has finished",
			}
		}
	}
}

func describeHolder(held *pb.Session) string {
	return fmt.Sprintf("%s holds for 'hactl %s'", held.GetOwner(), cmp.Or(held.GetLabels()[purposeLabel], "apply"))
}

// startRenewing renews the lock in the background, and sets l.stopRenewing. A renewal that fails
// for another reason than a takeover is simply repeated.
func (l *lock) startRenewing(ctx context.Context, onTakeover func(error)) {
	ctx, cancel := context.WithCancel(ctx)
	var renewer sync.WaitGroup
	renewer.Go(func() {
		for retry.Sleep(ctx, renewEvery) == nil {
			if err := l.renew(ctx); errors.Is(err, errLocked) {
				onTakeover(err)
			}
		}
	})
	l.stopRenewing = func() {
		cancel()
		renewer.Wait()
	}
}

// write replaces old, which may be nil, with this run's lock.
func (l *lock) write(ctx context.Context, old *pb.Session) error {
	return l.compareAndSwap(ctx, old, &pb.Session{
		Id:     revision.LockSession,
		Owner:  l.operator,
		Value:  []byte(l.token),
		Labels: map[string]string{purposeLabel: l.purpose},
	})
}

// renew rewrites the lock. It returns nil only if the lock is still this run's.
func (l *lock) renew(ctx context.Context) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	held, err := l.get(ctx, revision.LockSession)
	if err != nil {
		return err
	}
	if string(held.GetValue()) != l.token {
		return fmt.Errorf("%w, after taking it over", errLocked)
	}
	return l.write(ctx, held)
}

// release deletes the lock if it is still this run's, even if ctx is canceled. It ignores errors,
// because the next run takes over a lock that is left behind.
func (l *lock) release(ctx context.Context) {
	l.stopRenewing()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*renewEvery)
	defer cancel()
	held, _ := l.get(ctx, revision.LockSession)
	if string(held.GetValue()) != l.token {
		return
	}
	request := &pb.DeleteRequest{Id: revision.LockSession, IfRevision: held.GetRevision()}
	_, _ = l.Sessions(auth.FleetGroup).Delete(ctx, request)
}
