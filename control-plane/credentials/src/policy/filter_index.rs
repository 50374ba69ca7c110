//! Finds the statements of a policy whose topic filters match a request, without visiting each statement.
//!
//! For each level of a topic, the index maps names to the set of statements that have that name there. A search
//! intersects one such set per level. Unlike a trie, it never branches, whichever side has the wildcards.
//!
//! A level with variables is a [`Template`], which is compared with the client's values in place.

use std::collections::BTreeMap;
use std::ops::Range;

use smallvec::SmallVec;

use super::filter::SplitTopicFilter;
use super::pattern::{self, Pattern, PatternPart, PolicyVariable};
use super::statement_set::StatementSet;
use super::subject::VariableValues;

/// The topic filters of one policy. Its positions fit in 16 bits, because the policy has at most 100 filters, each
/// with at most 512 levels that are not empty.
#[derive(Default)]
pub(super) struct FilterIndex {
    levels: Vec<Level>,
    names: Vec<Name>,
    templates: Vec<Template>,
    /// The text of all `names`.
    text: Vec<u8>,
    /// Each distinct set once.
    sets: Vec<StatementSet>,
    /// The statements whose filter begins with `$`.
    reserved: StatementSet,
}

/// A position in [`FilterIndex::sets`].
#[derive(Clone, Copy)]
struct SetId(u16);

/// The levels of the filters at one depth.
struct Level {
    /// The statements with `+` here.
    wildcard: SetId,
    /// The statements whose filter ends here.
    closed: SetId,
    /// The statements whose filter continues with only `#`.
    open: SetId,
    /// Ordered by length, and then by text.
    names: Range<u16>,
    templates: Range<u16>,
}

/// A literal level, or the text before and after the variables of a [`Template`].
struct Name {
    start: u32,
    length: u16,
    statements: SetId,
}

/// The levels that differ only in a prefix of one length and in their suffix, such as `in-${device}` and
/// `up-${device}.json`.
struct Template {
    statements: SetId,
    prefix_length: u16,
    /// From the first variable to the last.
    middle: Box<[TemplatePart]>,
    /// Each prefix, followed by its suffix. Ordered like [`Level::names`].
    names: Range<u16>,
}

enum TemplatePart {
    Text(Box<[u8]>),
    Variable(PolicyVariable),
}

/// A topic or topic filter to authorize, which is split once for all policies.
pub(super) struct RequestedTopics<'a> {
    levels: SmallVec<[&'a [u8]; 16]>,
    is_open: bool,
}

impl<'a> From<SplitTopicFilter<'a>> for RequestedTopics<'a> {
    fn from(filter: SplitTopicFilter<'a>) -> RequestedTopics<'a> {
        RequestedTopics { levels: filter.levels().collect(), is_open: filter.is_open }
    }
}

impl FilterIndex {
    /// Indexes the filter of each statement that has one.
    pub(super) fn new<'a>(filters: impl Iterator<Item = Option<&'a Pattern>>) -> FilterIndex {
        let mut builder = IndexBuilder::default();
        let mut levels = Vec::<LevelSource<'_>>::new();
        for (index, filter) in filters.enumerate() {
            let Some(filter) = filter else { continue };
            let statement = 1 << index;
            let (names, is_open) = filter.levels();
            levels.resize_with(levels.len().max(names.len()), LevelSource::default);
            for (level, name) in levels.iter_mut().zip(&names) {
                level.add(name, statement);
            }
            let last = &mut levels[names.len() - 1];
            *(if is_open { &mut last.open } else { &mut last.closed }) |= statement;
            if names[0].starts_with('$') && !names[0].starts_with("${") {
                builder.index.reserved |= statement;
            }
        }
        levels.into_iter().for_each(|level| builder.add_level(level));
        builder.finish()
    }

    /// Returns some of the `candidates` that match, including the first that does. Those in `overlapping` match if they
    /// share a topic with the request, and the others if they cover all of its topics.
    ///
    /// Every variable of the candidates must have a value.
    pub(super) fn find(
        &self,
        request: &RequestedTopics<'_>,
        mut candidates: StatementSet,
        overlapping: StatementSet,
        values: &VariableValues,
    ) -> StatementSet {
        // A wildcard at the start matches no topic that begins with `$` ([MQTT-4.7.2-1]).
        match (request.levels[0].first(), self.levels.first()) {
            (Some(b'$'), Some(first)) => candidates &= !self.set(first.wildcard),
            (Some(b'+'), _) => candidates &= !self.reserved,
            _ => {}
        }
        let mut found: StatementSet = 0;
        for (depth, (level, name)) in self.levels.iter().zip(&request.levels).enumerate() {
            if candidates == 0 {
                break;
            }
            let named =
                if *name == b"+" { overlapping } else { self.find_named(level, name, candidates, values) };
            candidates &= named | self.set(level.wildcard);
            found |= candidates & self.set(level.open);
            if depth + 1 == request.levels.len() {
                return found
                    | (candidates & if request.is_open { overlapping } else { self.set(level.closed) });
            }
            let precede_found = found.wrapping_sub(1) & !found;
            candidates &= precede_found & !self.set(level.closed);
        }
        found
    }

    /// The statements that have `name` at a level. Only the `candidates` among them are certain to be included.
    fn find_named(
        &self,
        level: &Level,
        name: &[u8],
        candidates: StatementSet,
        values: &VariableValues,
    ) -> StatementSet {
        let mut found = self.look_up(&level.names, name, b"");
        for template in &self.templates[widen(&level.templates)] {
            count_step();
            if self.set(template.statements) & candidates != 0
                && let Some((prefix, rest)) = name.split_at_checked(template.prefix_length.into())
                && let Some(suffix) = template.strip_middle(rest, values)
            {
                found |= self.look_up(&template.names, prefix, suffix);
            }
        }
        found
    }

    /// The statements of the name that consists of `prefix` and `suffix`.
    fn look_up(&self, names: &Range<u16>, prefix: &[u8], suffix: &[u8]) -> StatementSet {
        let names = &self.names[widen(names)];
        let position = names.binary_search_by(|name| {
            count_step();
            let length = usize::from(name.length);
            length.cmp(&(prefix.len() + suffix.len())).then_with(|| {
                let (first, second) = self.text[name.start as usize..][..length].split_at(prefix.len());
                first.cmp(prefix).then_with(|| second.iter().cmp(suffix))
            })
        });
        position.map_or(0, |position| self.set(names[position].statements))
    }

    fn set(&self, id: SetId) -> StatementSet {
        self.sets[usize::from(id.0)]
    }
}

impl Template {
    fn strip_middle<'a>(&self, text: &'a [u8], values: &VariableValues) -> Option<&'a [u8]> {
        self.middle.iter().try_fold(text, |rest, part| {
            count_step();
            rest.strip_prefix(match part {
                TemplatePart::Text(text) => &**text,
                TemplatePart::Variable(variable) => values.get(variable)?.as_bytes(),
            })
        })
    }
}

/// Statements by the length and the text of a name.
type NameSources = BTreeMap<(usize, Vec<u8>), StatementSet>;

/// A [`Level`] that is being built.
#[derive(Default)]
struct LevelSource<'a> {
    wildcard: StatementSet,
    closed: StatementSet,
    open: StatementSet,
    /// By the text of the level, with its variables.
    texts: BTreeMap<&'a str, StatementSet>,
}

impl<'a> LevelSource<'a> {
    fn add(&mut self, text: &'a str, statement: StatementSet) {
        *(if text == "+" { &mut self.wildcard } else { self.texts.entry(text).or_default() }) |= statement;
    }
}

#[derive(Default)]
struct IndexBuilder {
    index: FilterIndex,
    set_ids: BTreeMap<StatementSet, SetId>,
}

impl IndexBuilder {
    fn add_level(&mut self, source: LevelSource<'_>) {
        let mut literals = NameSources::new();
        let mut templates = BTreeMap::<(usize, &str), NameSources>::new();
        for (text, statements) in source.texts {
            let [prefix, middle, suffix] = pattern::split_at_variables(text);
            let names = if middle.is_empty() {
                &mut literals
            } else {
                templates.entry((prefix.len(), middle)).or_default()
            };
            let name = [prefix.as_bytes(), suffix.as_bytes()].concat();
            names.insert((name.len(), name), statements);
        }
        let first_template = narrow(self.index.templates.len());
        for ((prefix_length, middle), names) in templates {
            self.add_template(prefix_length, middle, names);
        }
        let level = Level {
            wildcard: self.add_set(source.wildcard),
            closed: self.add_set(source.closed),
            open: self.add_set(source.open),
            names: self.add_names(literals),
            templates: first_template..narrow(self.index.templates.len()),
        };
        self.index.levels.push(level);
    }

    fn add_template(&mut self, prefix_length: usize, middle: &str, names: NameSources) {
        let middle = pattern::parts(middle).map(|part| match part {
            PatternPart::Text(text) => TemplatePart::Text(text.as_bytes().into()),
            PatternPart::Variable(name) => TemplatePart::Variable(PolicyVariable::of_valid(name)),
        });
        let template = Template {
            statements: self.add_set(names.values().fold(0, |all, statements| all | statements)),
            prefix_length: narrow(prefix_length),
            middle: middle.collect(),
            names: self.add_names(names),
        };
        self.index.templates.push(template);
    }

    fn add_names(&mut self, names: NameSources) -> Range<u16> {
        let first = narrow(self.index.names.len());
        for ((length, text), statements) in names {
            let start = self.index.text.len().try_into().expect("a policy is smaller than 4 GiB");
            let statements = self.add_set(statements);
            self.index.names.push(Name { start, length: narrow(length), statements });
            self.index.text.extend(text);
        }
        first..narrow(self.index.names.len())
    }

    fn add_set(&mut self, set: StatementSet) -> SetId {
        *self.set_ids.entry(set).or_insert_with(|| {
            self.index.sets.push(set);
            SetId(narrow(self.index.sets.len() - 1))
        })
    }

    fn finish(self) -> FilterIndex {
        let mut index = self.index;
        index.levels.shrink_to_fit();
        index.names.shrink_to_fit();
        index.templates.shrink_to_fit();
        index.text.shrink_to_fit();
        index.sets.shrink_to_fit();
        index
    }
}

fn narrow(position: usize) -> u16 {
    position.try_into().expect("the limits on a policy bound its index")
}

fn widen(range: &Range<u16>) -> Range<usize> {
    range.start.into()..range.end.into()
}

/// Lets tests count the comparisons of a search.
#[inline]
fn count_step() {
    #[cfg(test)]
    super::costs::STEPS.with(|steps| steps.update(|count| count + 1));
}
