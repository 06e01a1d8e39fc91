"""Moves a job from a process that does not take it to one that waits in `receive`.

The holder offers the names for which it has jobs. A reader asks for one job whenever it has an
offer and nothing to do, and each job renews the offer. So a backlog never moves as a whole, and a
reader that ends takes none of it along. The request repeats the secret of the offer, which proves
that the policy lets the reader listen.

A job begins to move within about a second, and keeps its expiry.
"""

import secrets
import threading
import time
from functools import partial

from discoagent.adapters.channels.envelopes import Envelope, Topics
from discoagent.adapters.channels.mailboxes import Mailboxes, Offer
from discoagent.adapters.messaging.sending import Sender
from discoagent.client.reports import new_troubles
from discoagent.client.shortages import NoThreadError, start_thread
from discoagent.errors import DiscoError

OFFER_SECONDS = 0.25  # between two offers
OFFER_NAMES_MAX = 500  # further names wait for the next offer, because all processes read each one


class Handover:
    """Any thread may use it. It has a thread of its own only while jobs wait in this process."""

    def __init__(self, sender: Sender, topics: Topics, mailboxes: Mailboxes) -> None:
        self._sender, self._topics, self._mailboxes = sender, topics, mailboxes
        self._secret = secrets.token_hex(12)
        self._offering = threading.Lock()  # held while the thread runs
        self._closed = False
        self._troubles = new_troubles()

    def start_offering(self) -> None:
        """Offer the jobs of this process until none is left. Without a thread it only warns."""
        if not self._closed and self._offering.acquire(blocking=False):
            try:
                start_thread("discoagent-offer", self._offer)
            except NoThreadError as error:
                self._offering.release()
                self._troubles.report("stuck", f"jobs cannot move between readers: {error}")

    def request(self, channel: str, offer: Offer) -> None:
        """Ask the holder for one job."""
        envelope = Envelope("want", channel, offer.secret)
        self._sender.submit(partial(self._send, self._topics.of(offer.holder), envelope))

    def requested(self, reader: str, channel: str, secret: str) -> None:
        """Process a reader's request."""
        if secret == self._secret:
            self._sender.submit(partial(self._hand_over, reader, channel))

    def close(self) -> None:
        """End the offers. Safe in the garbage collector."""
        self._closed = True

    def _offer(self) -> None:
        time.sleep(OFFER_SECONDS)
        names: list[str] = []
        while not self._closed and (names := names or self._mailboxes.names_with_jobs()):
            self._send(self._topics.all, Envelope("offer", self._secret, names[:OFFER_NAMES_MAX]))
            del names[:OFFER_NAMES_MAX]
            time.sleep(OFFER_SECONDS)
        self._offering.release()
        if self._mailboxes.names_with_jobs():  # a job came just before the release
            self.start_offering()

    def _hand_over(self, reader: str, channel: str) -> None:
        """Send the oldest job. After an error it is dropped, because it may have arrived."""
        value = None
        if (letter := self._mailboxes.pop_job(channel)) is not None:
            value = [letter.body, letter.until - time.monotonic(), self._secret]
        self._send(self._topics.of(reader), Envelope("job", channel, value))

    def _send(self, topic: str, envelope: Envelope) -> None:
        try:
            self._sender.send(topic, envelope.pack())
        except DiscoError as error:
            if envelope.kind == "job" and envelope.value is not None:
                text = f"a message for channel {envelope.name} may be lost: {error}"
                self._troubles.report("lost", text)
            elif not self._closed:
                self._troubles.report("stuck", f"jobs cannot move between readers: {error}")
