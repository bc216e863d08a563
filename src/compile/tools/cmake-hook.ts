/**
 * The cmake code that gives mesh's launcher to the targets of a project. It runs after the project's own code, which
 * therefore sees no launcher or rule of mesh, and makes the same choices as without it.
 */

/** The cache entry with the launcher, from which the hook's path follows. Without it, a directory has no hook. */
export const LAUNCHER_ENTRY = 'MESH_CC_LAUNCHER'
/** The cache entry that lists the launchers of all targets' compiles: `mesh`, and the project's own. */
export const USED_LAUNCHERS_ENTRY = 'MESH_CC_USED_LAUNCHERS'
export const CMAKE_HOOK_SUFFIX = '-hook.cmake'
/** The first version with `cmake_language(DEFER)`. */
export const CMAKE_HOOK_VERSION = [3, 19] as const

/** cmake takes these from the environment. They serve where the hook does not run, as in a sub-build. */
export const CMAKE_LAUNCHER_VARIABLES: readonly string[] = ['C', 'CXX', 'OBJC', 'OBJCXX']
  .flatMap((language) => ['COMPILER', 'LINKER'].map((tool) => `CMAKE_${language}_${tool}_LAUNCHER`))
  .concat('CMAKE_Fortran_COMPILER_LAUNCHER')

/** Lets `@{NAME}` stand for cmake's `${NAME}`. */
const cmakeCode = (text: string): string => text.replaceAll('@{', '${')

/**
 * Returns the file for `cmake -C`. Projects use all of cmake's documented hooks themselves, so this one is a line in
 * CMakeSystem.cmake, which the first `project()` of each run reads.
 */
export const initialCacheOf = (launcher: string): string =>
  cmakeCode(`if(CMAKE_VERSION VERSION_LESS ${CMAKE_HOOK_VERSION.join('.')})
  return()
endif()
set(${LAUNCHER_ENTRY} [=[${launcher}]=] CACHE FILEPATH "The launcher for targets that have none" FORCE)
set(line [=[include("@{${LAUNCHER_ENTRY}}${CMAKE_HOOK_SUFFIX}" OPTIONAL)]=])
set(CMAKE_SYSTEM_CUSTOM_CODE "@{line}" CACHE INTERNAL "")
set(system "@{CMAKE_BINARY_DIR}/CMakeFiles/@{CMAKE_VERSION}/CMakeSystem.cmake")
if(EXISTS "@{system}")
  file(READ "@{system}" text)
  if(NOT text MATCHES "${CMAKE_HOOK_SUFFIX}")
    file(APPEND "@{system}" "@{line}\\n")
  endif()
endif()
# Earlier runs may have taken these from the environment.
foreach(name ${CMAKE_LAUNCHER_VARIABLES.join(' ')})
  if("$CACHE{@{name}}" MATCHES "^[^;]*/launchers/mesh-cc$")
    unset(@{name} CACHE)
  endif()
endforeach()
`)

/** Each variable has mesh's prefix: `get_property` unsets one, and a cache entry of the project would show through. */
export const CMAKE_HOOK: string =
  cmakeCode(`# Written by mesh with. To end its use: cmake -U ${LAUNCHER_ENTRY} BUILD_DIRECTORY
if(COMMAND _mesh_begin)
  return()
endif()
cmake_policy(PUSH)
cmake_policy(VERSION ${CMAKE_HOOK_VERSION.join('.')})

function(_mesh_begin)
  foreach(_mesh_name ${CMAKE_LAUNCHER_VARIABLES.join(' ')})
    if("$ENV{@{_mesh_name}}" MATCHES "^[^;]*/launchers/mesh-cc$")
      unset(ENV{@{_mesh_name}})
    endif()
  endforeach()
  get_property(_mesh_parent DIRECTORY PROPERTY BINARY_DIR)
  while(NOT "@{_mesh_parent}" STREQUAL "")
    set(_mesh_directory "@{_mesh_parent}")
    get_property(_mesh_parent DIRECTORY "@{_mesh_directory}" PROPERTY PARENT_DIRECTORY)
  endwhile()
  # The second deferral puts the call after those that the project defers.
  cmake_language(DEFER DIRECTORY "@{_mesh_directory}" CALL cmake_language DEFER CALL _mesh_end)
endfunction()

# TOOL is COMPILER or LINKER, STEP is COMPILE or LINK. Sets \`_mesh_launcher\` to what then precedes the tool.
function(_mesh_launch _mesh_target _mesh_language _mesh_tool _mesh_step _mesh_rule_name)
  get_property(_mesh_has_own TARGET @{_mesh_target} PROPERTY @{_mesh_language}_@{_mesh_tool}_LAUNCHER SET)
  get_property(_mesh_own TARGET @{_mesh_target} PROPERTY @{_mesh_language}_@{_mesh_tool}_LAUNCHER)
  get_property(_mesh_outer TARGET @{_mesh_target} PROPERTY RULE_LAUNCH_@{_mesh_step})
  get_property(_mesh_directory TARGET @{_mesh_target} PROPERTY BINARY_DIR)
  get_directory_property(_mesh_rule DIRECTORY "@{_mesh_directory}" DEFINITION CMAKE_@{_mesh_language}_@{_mesh_rule_name})
  if(_mesh_has_own)
    set(_mesh_launcher "@{_mesh_own}" PARENT_SCOPE)
  # A cache, a timer and the launcher of CTest do not mind what follows them.
  elseif(NOT "@{_mesh_outer}" MATCHES "^$|(^|/)s?ccache$| -E time$|/ctest.? --launch ")
    set(_mesh_launcher "@{_mesh_outer}" PARENT_SCOPE)
  elseif(NOT "@{_mesh_rule}" MATCHES "^<CMAKE_@{_mesh_language}_COMPILER> [^;]*$")
    set(_mesh_launcher "" PARENT_SCOPE)
  else()
    set(_mesh_launcher "mesh" PARENT_SCOPE)
    if(_mesh_language MATCHES "^(C|CXX|OBJC|OBJCXX|Fortran)$")
      set_property(TARGET @{_mesh_target} PROPERTY @{_mesh_language}_@{_mesh_tool}_LAUNCHER "$CACHE{${LAUNCHER_ENTRY}}")
    endif()
  endif()
endfunction()

# A generator expression may be empty, which turns the check off.
function(_mesh_launch_tidy _mesh_target _mesh_language)
  get_property(_mesh_tidy TARGET @{_mesh_target} PROPERTY @{_mesh_language}_CLANG_TIDY)
  if("@{_mesh_tidy};" MATCHES "^([^;$]*/)?clang-tidy(-[0-9.]+)?;" AND NOT "@{_mesh_tidy}" MATCHES "^[^;]*/launchers/")
    set_property(TARGET @{_mesh_target} PROPERTY @{_mesh_language}_CLANG_TIDY "$CACHE{${LAUNCHER_ENTRY}};@{_mesh_tidy}")
  endif()
endfunction()

# Extends \`_mesh_used\`.
function(_mesh_add_to _mesh_target _mesh_type)
  get_property(_mesh_languages GLOBAL PROPERTY ENABLED_LANGUAGES)
  list(REMOVE_ITEM _mesh_languages NONE)
  set(_mesh_is_all_mesh TRUE)
  foreach(_mesh_language IN LISTS _mesh_languages)
    if(_mesh_type STREQUAL "EXECUTABLE")
      _mesh_launch(@{_mesh_target} @{_mesh_language} LINKER LINK LINK_EXECUTABLE)
    elseif(_mesh_type STREQUAL "SHARED_LIBRARY")
      _mesh_launch(@{_mesh_target} @{_mesh_language} LINKER LINK CREATE_SHARED_LIBRARY)
    elseif(_mesh_type STREQUAL "MODULE_LIBRARY")
      _mesh_launch(@{_mesh_target} @{_mesh_language} LINKER LINK CREATE_SHARED_MODULE)
    endif()
    _mesh_launch_tidy(@{_mesh_target} @{_mesh_language})
    _mesh_launch(@{_mesh_target} @{_mesh_language} COMPILER COMPILE COMPILE_OBJECT)
    if(_mesh_language MATCHES "^(C|CXX)$")
      list(APPEND _mesh_used @{_mesh_launcher})
    endif()
    if(NOT _mesh_launcher STREQUAL "mesh")
      set(_mesh_is_all_mesh FALSE)
    endif()
  endforeach()
  # Assembly has no launcher of its own, and this property holds for all languages of a target.
  get_property(_mesh_sources TARGET @{_mesh_target} PROPERTY SOURCES)
  get_property(_mesh_outer TARGET @{_mesh_target} PROPERTY RULE_LAUNCH_COMPILE)
  if(_mesh_is_all_mesh AND "@{_mesh_outer}" STREQUAL "" AND "@{_mesh_sources};" MATCHES "[.](s|S|asm)[;>]")
    set_property(TARGET @{_mesh_target} PROPERTY RULE_LAUNCH_COMPILE "\\"$CACHE{${LAUNCHER_ENTRY}}\\"")
  endif()
  list(REMOVE_DUPLICATES _mesh_used)
  set(_mesh_used "@{_mesh_used}" PARENT_SCOPE)
endfunction()

# Extends \`_mesh_used\`.
function(_mesh_add_below _mesh_directory)
  # A source directory that is added twice leads to its first binary directory.
  string(SHA1 _mesh_id "@{_mesh_directory}")
  get_property(_mesh_is_seen GLOBAL PROPERTY _mesh_seen_@{_mesh_id} SET)
  if(_mesh_is_seen)
    return()
  endif()
  set_property(GLOBAL PROPERTY _mesh_seen_@{_mesh_id} TRUE)
  get_directory_property(_mesh_targets DIRECTORY "@{_mesh_directory}" BUILDSYSTEM_TARGETS)
  foreach(_mesh_target IN LISTS _mesh_targets)
    get_property(_mesh_type TARGET @{_mesh_target} PROPERTY TYPE)
    if(_mesh_type MATCHES "^(EXECUTABLE|(STATIC|SHARED|MODULE|OBJECT)_LIBRARY)$")
      _mesh_add_to(@{_mesh_target} @{_mesh_type})
    endif()
  endforeach()
  # cmake does not split a list after a name with an unmatched bracket.
  get_directory_property(_mesh_below DIRECTORY "@{_mesh_directory}" SUBDIRECTORIES)
  while("@{_mesh_below}" MATCHES "^([^;]+);?(.*)$")
    set(_mesh_below "@{CMAKE_MATCH_2}")
    if(IS_DIRECTORY "@{CMAKE_MATCH_1}")
      _mesh_add_below("@{CMAKE_MATCH_1}")
    endif()
  endwhile()
  set(_mesh_used "@{_mesh_used}" PARENT_SCOPE)
endfunction()

function(_mesh_end)
  set(_mesh_used "")
  get_property(_mesh_directory DIRECTORY PROPERTY BINARY_DIR)
  _mesh_add_below("@{_mesh_directory}")
  set(${USED_LAUNCHERS_ENTRY} "@{_mesh_used}" CACHE INTERNAL "")
endfunction()

cmake_policy(POP)
_mesh_begin()
`)
