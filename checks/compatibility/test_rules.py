"""Tests of what counts as a change of the API, and as an expected failure."""

import unittest

import api
import release
import workspace
from expected_failures import ExpectedFailures

LIST = """\
pub mod log
pub struct log::Log<R>
pub fn log::Log<R>::append(&mut self, R, impl Fn() -> u8) -> log::Position
impl Clone + Debug + From<Box<dyn Error + Send>> for log::Position
pub struct log::Position
pub log::Position::offset: u64
pub enum Role
pub Role::Leader
#[non_exhaustive] pub enum Problem
pub trait Placer
"""


def unannounced(old, new, changelog=""):
    assert old in LIST
    return [problem.split("`")[1] for problem in api.unannounced(LIST, LIST.replace(old, new), changelog)]


class Features(unittest.TestCase):
    def test_only_a_step_of_the_upgrade_removes_a_feature(self):
        step = "- Remove the feature `store`\n  of `broker`.\n"
        self.assertTrue(workspace.is_removed_by_upgrade("broker", "store", f"### Upgrading\n{step}"))
        self.assertFalse(workspace.is_removed_by_upgrade("facade", "store", f"### Upgrading\n{step}"))
        self.assertFalse(workspace.is_removed_by_upgrade("broker", "store", f"### Fixed\n{step}"))


class Api(unittest.TestCase):
    def test_a_renamed_or_changed_method_is_reported(self):
        self.assertEqual(unannounced("append", "push"), ["Log::append"])
        self.assertEqual(unannounced("&mut self", "self"), ["Log::append"])

    def test_the_changelog_must_name_the_type_and_the_member_together(self):
        for changelog in ("Call `push` instead of `Log::append(record)`.", "- `Log` has lost\n  `append`."):
            self.assertEqual(unannounced("append", "push", changelog), [])
        for changelog in ("`Log`", "`append`", "Log::append", "`Log::append_all`", "- `Log`\n- `append`"):
            self.assertEqual(unannounced("append", "push", changelog), ["Log::append"])

    def test_each_trait_of_a_type_counts_alone(self):
        self.assertEqual(unannounced("Clone + ", "Clone + Copy + "), [])
        self.assertEqual(unannounced("Clone + ", ""), ["Position::Clone"])
        self.assertEqual(unannounced(" + Send", ""), ["Position::From"])

    def test_a_moved_type_is_reported_without_its_members_and_users(self):
        self.assertEqual(unannounced("log::Position", "Position"), ["Position"])

    def test_a_type_that_has_become_a_reexport_is_reported_without_its_members(self):
        self.assertEqual(unannounced("pub enum Role\npub Role::Leader", "pub use Role"), ["Role"])

    def test_only_additions_that_can_break_a_program_are_reported(self):
        def added(line):
            return unannounced("pub mod log", f"pub mod log\n{line}")

        self.assertEqual(added("pub Role::Observer"), ["Role::Observer"])
        self.assertEqual(added("pub log::Position::epoch: u32"), ["Position::epoch"])
        self.assertEqual(added("pub fn Placer::place(&self)"), ["Placer::place"])
        self.assertEqual(added("pub Problem::Slow"), [])
        self.assertEqual(added("pub fn Role::is_leader(&self) -> bool"), [])


class Failures(unittest.TestCase):
    expected = ExpectedFailures('[[failure]]\nstep = "Pass the id"\nprograms = ["a/*"]')

    def test_the_step_must_be_in_the_upgrading_section_of_the_version(self):
        page = "## 0.3.0\n### Upgrading\n{}\n### Added\n{}\n## 0.2.0\n### Upgrading\n{}\n"
        for texts, count in ((("Pass the\n  id.", "", ""), 0), (("", "Pass the id", "Pass the id"), 1)):
            changelog = release.section(page.format(*texts), "## 0.3.0")
            self.assertEqual(len(self.expected.invalid_entries(changelog)), count)

    def test_exactly_the_listed_programs_must_fail(self):
        self.assertEqual(self.expected.differences("programs", {"a/1": False, "b": True}), [])
        for results in ({"a/1": False, "b": False}, {"a/1": False, "a/2": True}, {"b": True}):
            self.assertEqual(len(self.expected.differences("programs", results)), 1)
