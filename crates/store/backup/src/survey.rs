//! Looks at every file of a backup: what can be restored, and what is lost.

use futures_util::{StreamExt as _, stream};

use crate::archive::READ_AHEAD;
use crate::messages::Head;
use crate::target::Listed;
use crate::{Archive, Error, Moment, Progress};

#[derive(Debug, Default)]
pub struct Survey {
    /// The first and the last state of each stretch that can be restored, in order. Between two there is a gap.
    pub stretches: Vec<(Moment, Moment)>,
    /// The newest state in any file. If it is behind the last stretch, a base is lacking.
    pub end: Moment,
    /// Each names a file that is missing or damaged.
    pub losses: Vec<Error>,
    pub files: usize,
    pub size_bytes: u64,
}

impl Archive {
    /// Reads every byte if `is_thorough`, otherwise only the heads.
    pub async fn survey(&self, is_thorough: bool, progress: Progress<'_>) -> Result<Survey, Error> {
        let first = self.survey_once(is_thorough, progress).await?;
        // A running cluster may have merged or expired the file meanwhile.
        match first.losses.iter().any(|loss| matches!(loss, Error::Missing(_))) {
            true => self.survey_once(is_thorough, progress).await,
            false => Ok(first),
        }
    }

    async fn survey_once(&self, is_thorough: bool, progress: Progress<'_>) -> Result<Survey, Error> {
        let (bases, parts, chain) = (self.bases().await?, self.parts().await?, self.chain().await?);
        let files =
            bases.iter().chain(&parts).map(|base| &base.file).chain(chain.iter().map(|file| &file.file));
        let total_bytes = files.map(|file| file.size_bytes).sum();
        let mut survey = Survey::default();
        let mut check = async |files: Vec<Result<Listed, Error>>| {
            let checking = files.into_iter().map(|file| self.check(file, is_thorough));
            let (mut checking, mut heads) = (stream::iter(checking).buffered(READ_AHEAD), Vec::new());
            while let Some(checked) = checking.next().await {
                match checked {
                    Ok((head, size_bytes)) => {
                        (survey.files, survey.size_bytes) =
                            (survey.files + 1, survey.size_bytes + size_bytes);
                        heads.push(Some(head));
                    }
                    Err(error) if error.is_loss() => {
                        survey.losses.push(error);
                        heads.push(None);
                    }
                    Err(error) => return Err(error),
                }
                progress(survey.size_bytes, total_bytes);
            }
            Ok(heads)
        };
        // The newest first, before they are merged.
        let mut heads = check(chain.iter().rev().map(|file| Ok(file.file.clone())).collect()).await?;
        heads.reverse();
        let mut whole = Vec::new();
        for base in &bases {
            if let [Some(head)] = check(vec![Ok(base.file.clone())]).await?[..]
                && check(self.parts_of(base, &head, &parts)).await?.iter().all(Option::is_some)
            {
                whole.push((base.segment, head.moment()));
            }
        }
        let mut segment = bases.first().map_or(0, |base| base.segment.saturating_sub(1));
        for file in &chain {
            if file.first > segment + 1 {
                survey.losses.push(self.missing(segment + 1, file.first - 1));
            }
            segment = segment.max(file.last);
        }
        if let Some(base) = bases.last().filter(|base| base.segment > segment) {
            survey.losses.push(self.missing(segment + 1, base.segment));
        }
        for (mut segment, first) in whole {
            let mut last = first;
            for (file, head) in
                chain.iter().zip(&heads).skip(chain.partition_point(|file| file.last <= segment))
            {
                let Some(head) = head.filter(|head| file.first <= segment + 1 && head.after <= last.revision)
                else {
                    break;
                };
                (segment, last) =
                    (file.last, if head.revision < last.revision { last } else { head.moment() });
            }
            match survey.stretches.last_mut() {
                Some((_, end)) if first.revision <= end.revision => {
                    *end = if last.revision > end.revision { last } else { *end }
                }
                _ => survey.stretches.push((first, last)),
            }
        }
        survey.end = heads.iter().rev().flatten().next().map(Head::moment).unwrap_or_default();
        Ok(survey)
    }

    async fn check(&self, file: Result<Listed, Error>, is_thorough: bool) -> Result<(Head, u64), Error> {
        let file = file?;
        let size_bytes = file.size_bytes;
        let opened = self.open(file).await?;
        if is_thorough {
            opened.index().await?;
            opened.body().await?;
        }
        Ok((opened.head, size_bytes))
    }
}
