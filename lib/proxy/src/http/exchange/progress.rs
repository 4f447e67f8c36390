//! Follows one try to its outcome, and tells both the record and the endpoint's feedback.

use tombolo_clusterset::model::call_result::CallEnd;

use super::feedback::Feedback;
use crate::codec::body::CopyError;
use crate::codec::message::{Frame, ResponseHead};
use crate::receivers::RemoteCall;
use crate::telemetry::Record;

/// How far the answer has come. Upload and download share it.
pub(super) struct Progress<'p, 't> {
    pub(super) record: &'p mut Record<'t>,
    /// None once the response has ended.
    feedback: Option<Feedback<'p>>,
    /// The place of the request within a cap. The head of the response frees it, and so does a client that gives up.
    remote_call: &'p mut Option<RemoteCall>,
    is_served: bool,
}

impl<'p, 't> Progress<'p, 't> {
    pub(super) fn new(
        record: &'p mut Record<'t>,
        feedback: Feedback<'p>,
        remote_call: &'p mut Option<RemoteCall>,
    ) -> Self {
        Self {
            record,
            feedback: Some(feedback),
            remote_call,
            is_served: false,
        }
    }

    /// Tells the endpoint's feedback something, unless the response has ended.
    pub(super) fn tell(&mut self, tell: impl FnOnce(&mut Feedback<'p>)) {
        if let Some(feedback) = &mut self.feedback {
            tell(feedback);
        }
    }

    pub(super) fn on_head(&mut self, response: &mut ResponseHead) {
        *self.remote_call = None;
        self.record.answered(response);
        self.check_answer();
    }

    pub(super) fn on_frame(&mut self, frame: &Frame) {
        self.record.passes(frame);
        self.tell(|feedback| feedback.on_frame(frame));
        self.check_answer();
    }

    /// The client has ended its side long after its request. A later answer is still passed on.
    pub(super) fn on_give_up(&mut self) {
        if !self.is_served {
            *self.remote_call = None;
            self.record.abandon();
            self.tell(|feedback| feedback.conclude(CallEnd::Abandoned));
        }
    }

    /// The response is complete, or `error` has cut it off.
    pub(super) fn on_end(&mut self, error: Option<&CopyError>) {
        self.is_served |= error.is_none();
        if let Some(error) = error {
            self.record.cut_off(error);
        }
        if let Some(mut feedback) = self.feedback.take() {
            match error {
                None => feedback.on_served(),
                Some(CopyError::From(_)) => feedback.conclude(CallEnd::Broken),
                Some(CopyError::To(_)) => feedback.conclude(CallEnd::Abandoned),
            }
        }
    }

    fn check_answer(&mut self) {
        if !self.is_served && !self.record.lacks_answer() {
            self.is_served = true;
            self.tell(Feedback::on_served);
        }
    }
}
