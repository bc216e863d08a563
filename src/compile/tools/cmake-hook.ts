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
# Earlier runs may have taken these from the environment, and version 0.4 of mesh has set the rule for assembly.
foreach(name ${CMAKE_LAUNCHER_VARIABLES.join(' ')} CMAKE_ASM_COMPILE_OBJECT)
  if("$CACHE{@{name}}" MATCHES "^[^;]*/launchers/mesh-cc($|\\")")
    unset(@{name} CACHE)
  endif()
endforeach()
`)

export const CMAKE_HOOK: string =
  cmakeCode(`# Written by mesh with. To end its use: cmake -U ${LAUNCHER_ENTRY} BUILD_DIRECTORY
if(COMMAND _mesh_begin)
  return()
endif()
cmake_policy(PUSH)
cmake_policy(VERSION ${CMAKE_HOOK_VERSION.join('.')})

function(_mesh_begin)
  foreach(name ${CMAKE_LAUNCHER_VARIABLES.join(' ')})
    if("$ENV{@{name}}" MATCHES "^[^;]*/launchers/mesh-cc$")
      unset(ENV{@{name}})
    endif()
  endforeach()
  # The second deferral puts the call after those that the project defers.
  cmake_language(DEFER DIRECTORY "@{CMAKE_SOURCE_DIR}" CALL cmake_language DEFER CALL _mesh_end)
endfunction()

# TOOL is COMPILER or LINKER, STEP is COMPILE or LINK. Sets \`launcher\` to what then precedes the tool.
function(_mesh_launch target language tool step rule_name)
  get_property(has_own TARGET @{target} PROPERTY @{language}_@{tool}_LAUNCHER SET)
  get_property(own TARGET @{target} PROPERTY @{language}_@{tool}_LAUNCHER)
  get_property(outer TARGET @{target} PROPERTY RULE_LAUNCH_@{step})
  get_property(directory TARGET @{target} PROPERTY BINARY_DIR)
  get_directory_property(rule DIRECTORY "@{directory}" DEFINITION CMAKE_@{language}_@{rule_name})
  if(has_own)
    set(launcher "@{own}" PARENT_SCOPE)
  # A cache, a timer and the launcher of CTest do not mind what follows them.
  elseif(NOT "@{outer}" MATCHES "^$|(^|/)s?ccache$| -E time$|/ctest.? --launch ")
    set(launcher "@{outer}" PARENT_SCOPE)
  elseif(NOT "@{rule}" MATCHES "^<CMAKE_@{language}_COMPILER> [^;]*$")
    set(launcher "" PARENT_SCOPE)
  else()
    set(launcher "mesh" PARENT_SCOPE)
    if(language MATCHES "^(C|CXX|OBJC|OBJCXX|Fortran)$")
      set_property(TARGET @{target} PROPERTY @{language}_@{tool}_LAUNCHER "@{${LAUNCHER_ENTRY}}")
    endif()
  endif()
endfunction()

# A generator expression may be empty, which turns the check off.
function(_mesh_launch_tidy target language)
  get_property(tidy TARGET @{target} PROPERTY @{language}_CLANG_TIDY)
  if("@{tidy};" MATCHES "^([^;$]*/)?clang-tidy(-[0-9.]+)?;" AND NOT "@{tidy}" MATCHES "^[^;]*/launchers/")
    set_property(TARGET @{target} PROPERTY @{language}_CLANG_TIDY "@{${LAUNCHER_ENTRY}};@{tidy}")
  endif()
endfunction()

# Extends \`used\`.
function(_mesh_add_to target type)
  get_property(languages GLOBAL PROPERTY ENABLED_LANGUAGES)
  list(REMOVE_ITEM languages NONE)
  set(is_all_mesh TRUE)
  foreach(language IN LISTS languages)
    if(type STREQUAL "EXECUTABLE")
      _mesh_launch(@{target} @{language} LINKER LINK LINK_EXECUTABLE)
    elseif(type STREQUAL "SHARED_LIBRARY")
      _mesh_launch(@{target} @{language} LINKER LINK CREATE_SHARED_LIBRARY)
    elseif(type STREQUAL "MODULE_LIBRARY")
      _mesh_launch(@{target} @{language} LINKER LINK CREATE_SHARED_MODULE)
    endif()
    _mesh_launch_tidy(@{target} @{language})
    _mesh_launch(@{target} @{language} COMPILER COMPILE COMPILE_OBJECT)
    if(language MATCHES "^(C|CXX)$")
      list(APPEND used @{launcher})
    endif()
    if(NOT launcher STREQUAL "mesh")
      set(is_all_mesh FALSE)
    endif()
  endforeach()
  # Assembly has no launcher of its own, and this property holds for all languages of a target.
  get_property(sources TARGET @{target} PROPERTY SOURCES)
  get_property(outer TARGET @{target} PROPERTY RULE_LAUNCH_COMPILE)
  if(is_all_mesh AND "@{outer}" STREQUAL "" AND "@{sources};" MATCHES "[.](s|S|asm)[;>]")
    set_property(TARGET @{target} PROPERTY RULE_LAUNCH_COMPILE "\\"@{${LAUNCHER_ENTRY}}\\"")
  endif()
  list(REMOVE_DUPLICATES used)
  set(used "@{used}" PARENT_SCOPE)
endfunction()

function(_mesh_end)
  set(used "")
  set(directories "@{CMAKE_SOURCE_DIR}")
  set(seen "")
  while(directories)
    list(POP_BACK directories directory)
    if(NOT directory IN_LIST seen)
      list(APPEND seen "@{directory}")
      get_directory_property(below DIRECTORY "@{directory}" SUBDIRECTORIES)
      list(APPEND directories @{below})
      get_directory_property(targets DIRECTORY "@{directory}" BUILDSYSTEM_TARGETS)
      foreach(target IN LISTS targets)
        get_property(type TARGET @{target} PROPERTY TYPE)
        if(type MATCHES "^(EXECUTABLE|(STATIC|SHARED|MODULE|OBJECT)_LIBRARY)$")
          _mesh_add_to(@{target} @{type})
        endif()
      endforeach()
    endif()
  endwhile()
  set(${USED_LAUNCHERS_ENTRY} "@{used}" CACHE INTERNAL "")
endfunction()

cmake_policy(POP)
_mesh_begin()
`)
